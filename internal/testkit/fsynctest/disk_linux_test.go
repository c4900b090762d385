package fsynctest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// verdict notes a failure instead of failing the test.
type verdict struct {
	testing.TB
	failed bool
}

func (v *verdict) Error(...any)          { v.failed = true }
func (v *verdict) Errorf(string, ...any) { v.failed = true }

func TestOnlyTheRightOrderOfFsyncsReplacesAFileSafely(t *testing.T) {
	t.Parallel()
	for steps, want := range map[string]struct{ durable, ordered bool }{
		"write, sync new, rename, sync .":  {true, true},
		"write, rename, sync file, sync .": {true, false},
		"write, rename, sync all":          {true, false},
		"sync ., write, rename, sync .":    {false, false},
		"write, sync new, sync ., rename":  {false, false},
		"sync .":                           {false, false},
	} {
		dir := t.TempDir()
		file, temp := filepath.Join(dir, "file"), filepath.Join(dir, "new")
		err := os.WriteFile(file, []byte("old"), 0o600)
		d := &Disk{pinned: make(map[inode]bool)}
		d.Watch(dir)
		for step := range strings.SplitSeq(steps, ", ") {
			switch step {
			case "write":
				err = errors.Join(err, os.WriteFile(temp, []byte("new"), 0o600))
			case "rename":
				err = errors.Join(err, os.Rename(temp, file))
			case "sync all":
				d.sync("")
			default:
				d.sync(filepath.Join(dir, strings.TrimPrefix(step, "sync ")))
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		durable, ordered := &verdict{TB: t}, &verdict{TB: t}
		d.t = durable
		d.WantDurable()
		d.t = ordered
		d.WantOrder("write *", "create file")
		if durable.failed == want.durable || ordered.failed == want.ordered {
			t.Errorf("%s: durable %v and ordered %v, want %v", steps, !durable.failed, !ordered.failed, want)
		}
	}
}
