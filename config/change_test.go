package config_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
)

// A member that gets another blob directory keeps its file, which only one storage at a time
// can have open: the old one makes way.
func TestReloadOfAMemberThatKeepsItsFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := func(blobs string) string {
		members := ""
		for _, m := range []string{"1", "2"} {
			members += fmt.Sprintf("<filestorage %s>\n path %s/%[1]s.fs\n blob-dir %[2]s/%[1]s%[3]s\n</filestorage>\n", m, dir, blobs)
			blobs = "" // of the second one
		}
		return "<zeo>\n address 1\n</zeo>\n<raidstorage main>\n state-dir " + dir + "/state\n" + members + "</raidstorage>\n"
	}
	old, moved := load(t, file(""), nil), load(t, file("moved"), nil)
	o := open(t, old)
	m := o.Mirrors["main"]
	oid := commit(t, m, "kept")
	if _, err := o.Reload(t.Context(), old, moved, nil, false); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := m.Recover(ctx, "1"); err != nil {
		t.Fatal(err)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	if _, err := os.Stat(dir + "/1moved"); err != nil {
		t.Errorf("the old storage is still in use: %v", err)
	}
	checkData(t, m, oid, "kept")
}

// TestReloadOfTheProgramThatIsTold: it needs no restart, and hears of what was wrong before.
func TestReloadOfTheEventProgram(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testReloadOfTheEventProgram) // an alert is sent after 10 s
}

func testReloadOfTheEventProgram(t *testing.T) {
	file := func(more string) string {
		return "<zeo>\n address 1\n</zeo>\n<raidstorage main>\n state-dir " + t.TempDir() + "\n <mappingstorage a/>\n <mappingstorage b/>\n" + more + "</raidstorage>\n"
	}
	old := load(t, file(""), nil)
	told := load(t, file(" on-event false\n"), nil)
	told.Storages[0].Kind.(*config.Mirror).StateDir = old.Storages[0].Kind.(*config.Mirror).StateDir
	r, w := io.Pipe()
	o, err := old.Open(t.Context(), slog.New(slog.NewTextHandler(w, nil)))
	if err != nil {
		t.Fatal(err)
	}
	defer o.Close()
	defer r.Close() // nobody reads the log any more
	if err := o.Mirrors["main"].Disable(t.Context(), "b", "a test"); err != nil {
		t.Fatal(err)
	}
	if _, err := o.Reload(t.Context(), old, told, nil, false); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(r); lines.Scan(); {
		if strings.Contains(lines.Text(), "on-event program failed") {
			if !strings.Contains(lines.Text(), "event=member-disabled backend=b") {
				t.Error(lines.Text())
			}
			return
		}
	}
	t.Error("the program was not called")
}
