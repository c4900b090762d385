package auxfile

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// readMarked fails at each block that begins with '!'.
func readMarked(f *os.File, b []byte, off int64) (int, error) {
	n, err := f.ReadAt(b, off)
	for i := 0; i < n; i += Block {
		if b[i] == '!' {
			return i, syscall.EIO
		}
	}
	return n, err
}

func TestCheckReportsWhatIsLeftAfterARewrite(t *testing.T) {
	t.Parallel()
	good, bad := strings.Repeat(".", Block), strings.Repeat("!", Block)
	damaged := heal.Fault{Offset: Block, Length: 101 * Block, ReadError: true, Auxiliary: true}
	twoBad := good + bad + strings.Repeat(good, 99) + "!"
	for name, c := range map[string]struct {
		contents, rewritten string
		mode                heal.Mode
		corrupt             bool
		want                heal.Outcome
	}{
		"intact":         {contents: good},
		"empty":          {},
		"rewritten":      {contents: twoBad, rewritten: good, want: heal.Repaired},
		"still bad":      {contents: twoBad, rewritten: bad, want: heal.Unreadable},
		"no other copy":  {contents: twoBad, want: heal.Unreadable},
		"only reporting": {contents: twoBad, rewritten: good, mode: heal.Reporting, want: heal.Reported},
		"corrupt":        {contents: good, corrupt: true, want: heal.Unreadable},
	} {
		t.Run(name, func(t *testing.T) {
			f := File{Path: filepath.Join(t.TempDir(), "file")}
			if err := os.WriteFile(f.Path, []byte(c.contents), 0o600); err != nil {
				t.Fatal(err)
			}
			if c.rewritten != "" {
				f.Rewrite = func(context.Context, Damage) error { return Overwrite(f.Path, c.rewritten) }
			}
			fault := damaged
			if c.corrupt {
				f.Validate, fault = func(io.Reader, int64) error { return errors.New("mismatch") }, heal.Fault{Length: Block, Auxiliary: true}
			}
			var got, want []heal.Fault
			if fault.Path, fault.Outcome = f.Path, c.want; c.want != "" {
				want = append(want, fault)
			}
			checker := Checker{Disk: diskguard.New(f.Path), ReadAt: readMarked, Report: func(f heal.Fault) {
				if (f.Obstacle != "") != (f.Outcome == heal.Unreadable) {
					t.Errorf("outcome %s has the obstacle %q", f.Outcome, f.Obstacle)
				}
				f.Obstacle = ""
				got = append(got, f)
			}}
			if err := checker.Check(heal.WithMode(t.Context(), c.mode), f); err != nil || !slices.Equal(got, want) {
				t.Errorf("got %+v and error %v, want %+v", got, err, want)
			}
			if now, _ := os.ReadFile(f.Path); c.mode == heal.Reporting && !bytes.Equal(now, []byte(c.contents)) {
				t.Error("the file was changed")
			}
		})
	}
}

func TestMissingReplacedAndForbiddenFilesRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	for _, name := range []string{"removed", "replaced", "new", "forbidden"} {
		if err := os.WriteFile(in(name), []byte("text"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	checker := Checker{Disk: diskguard.New(dir), Report: func(f heal.Fault) { t.Errorf("reported %+v", f) }}
	checker.ReadAt = func(f *os.File, _ []byte, _ int64) (int, error) {
		switch filepath.Base(f.Name()) {
		case "removed":
			return 0, errors.Join(syscall.EIO, os.Remove(in("removed")))
		case "replaced":
			return 0, errors.Join(syscall.EIO, os.Rename(in("new"), in("replaced")))
		}
		return 0, os.ErrPermission
	}
	for _, name := range []string{".", "missing", "removed", "replaced", "forbidden"} {
		if err := checker.Check(t.Context(), File{Path: in(name), Validate: func(io.Reader, int64) error { return io.ErrUnexpectedEOF }}); err != nil {
			t.Error(err)
		}
	}
}
