package logfile

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

// openZeros returns a file in dir with size committed bytes.
func openZeros(t *testing.T, dir string, size int64) *File {
	l := New(filepath.Join(dir, "Data.fs"), false, diskguard.NoTimeout)
	f, _, err := l.Open(OpenOptions{Create: 0o600})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Wait(); _ = l.Close() })
	if err := f.WriteAhead(make([]byte, size), 0); err != nil {
		t.Fatal(err)
	}
	f.Commit(size, 1)
	return f
}

func TestPassSeesLaterWrites(t *testing.T) {
	const size = chunkSize + 100
	f := openZeros(t, t.TempDir(), size)
	r, b := f.NewPass().Scanner(t.Context()), make([]byte, size+3)
	wantAt := func(off int, text string, written error) {
		t.Helper()
		if _, err := r.ReadAt(b, 0); errors.Join(written, err) != nil || string(b[off:off+3]) != text {
			t.Errorf("got %q, want %q; %v", b[off:off+3], text, errors.Join(written, err))
		}
	}
	wantAt(size, "one", f.WriteAhead([]byte("one"), size))
	wantAt(size, "two", f.WriteAhead([]byte("two"), size))
	wantAt(50, "new", f.Overwrite([]byte("new"), 50))
}
