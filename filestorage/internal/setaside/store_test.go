package setaside_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// backend is the directory of a storage.
type backend struct {
	*testing.T
	dir string
}

func (b backend) path(name string) string { return filepath.Join(b.dir, filepath.FromSlash(name)) }

func (b backend) open() *setaside.Store {
	return setaside.New(b.path("Data.fs"), b.path("blobs"), true)
}

func (b backend) must(errs ...error) {
	b.Helper()
	testutil.Must(b, errs...)
}

// sparse creates a file that takes no space.
func (b backend) sparse(name string, size int64) {
	path := b.path(name)
	b.must(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600), os.Truncate(path, size))
}

// keep sets a block aside, which must go to the named file.
func (b backend) keep(s *setaside.Store, offset int64, data, name string) {
	b.Helper()
	if kept, err := s.KeepBlocks([]setaside.Block{{Offset: offset, Data: []byte(data)}}); err != nil || kept != b.path(name) {
		b.Fatalf("%q was kept in %q, want %s; %v", data, kept, name, err)
	}
}

func (b backend) want(name, contents string) {
	b.Helper()
	if got, err := os.ReadFile(b.path(name)); err != nil || string(got) != contents {
		b.Errorf("%s has %q, want %q; %v", name, got, contents, err)
	}
}

const heading = "Blocks of a FileStorage, as they were before their repair.\n"

func TestNothingThatWasKeptIsOverwritten(t *testing.T) {
	b := backend{t, t.TempDir()}
	s := b.open()
	b.keep(s, 4096, "one", "Data.fs.damaged0")
	b.must(os.WriteFile(b.path("journal"), []byte("a record"), 0o600))
	_, err := s.KeepFile(b.path("journal"))
	b.must(err)
	b.keep(s, 0, "two\n", "Data.fs.damaged0")
	b.keep(b.open(), 4096, "three", "Data.fs.damaged2")

	b.want("Data.fs.damaged0", heading+"offset 4096 length 3\none\noffset 0 length 4\ntwo\n\n")
	b.want("Data.fs.damaged1", "a record")
	b.want("Data.fs.damaged2", heading+"offset 4096 length 5\nthree\n")
}

func TestBlocksGoToANewFileAfterAnOperatorHasMovedOrChangedTheLast(t *testing.T) {
	b := backend{t, t.TempDir()}
	s := b.open()
	b.keep(s, 0, "one", "Data.fs.damaged0")
	b.must(os.Rename(b.path("Data.fs.damaged0"), b.path("inspected")))
	b.keep(s, 0, "two", "Data.fs.damaged0")
	b.want("inspected", heading+"offset 0 length 3\none\n")
	b.want("Data.fs.damaged0", heading+"offset 0 length 3\ntwo\n")

	b.must(os.WriteFile(b.path("Data.fs.damaged0"), []byte("notes"), 0o600))
	b.keep(s, 0, "three", "Data.fs.damaged1")
	b.want("Data.fs.damaged0", "notes")
}

func TestLimitCountsOnlyWhatRepairsHaveWritten(t *testing.T) {
	b := backend{t, t.TempDir()}
	for _, name := range []string{"Data.fs", "Data.fs.old", "Other.fs.damaged0", "blobs/damaged/link.0"} {
		b.sparse(name, setaside.Limit)
	}
	b.sparse("Data.fs.damaged7", setaside.Limit/2)
	b.sparse("blobs/damaged/blob.0.copy", setaside.Limit/2-10)
	b.must(b.open().Admit(10))
	limit, ok := errors.AsType[*setaside.LimitError](b.open().Admit(11))
	if !ok {
		t.Fatal("the limit was exceeded")
	}
	for _, place := range []string{"Data.fs.damaged*", "blobs/damaged/*.copy"} {
		if !strings.Contains(limit.Error(), b.path(place)) {
			t.Errorf("%q does not name %s", limit, place)
		}
	}
}

func TestBlocksAboveTheLimitAreRefusedUntilThereIsSpace(t *testing.T) {
	b := backend{t, t.TempDir()}
	s := b.open()
	b.keep(s, 0, "one", "Data.fs.damaged0")
	b.sparse("Data.fs.damaged1", setaside.Limit)
	_, err := s.KeepBlocks([]setaside.Block{{Data: []byte("refused")}})
	if _, ok := errors.AsType[*setaside.LimitError](err); !ok {
		t.Errorf("KeepBlocks: %v", err)
	}
	b.must(os.Remove(b.path("Data.fs.damaged1")))
	b.keep(s, 0, "two", "Data.fs.damaged0")
	b.want("Data.fs.damaged0", heading+"offset 0 length 3\none\noffset 0 length 3\ntwo\n")
}

// A repair would otherwise go on to overwrite the only copy of those bytes.
func TestFailureToKeepIsAnError(t *testing.T) {
	b := backend{t, filepath.Join(t.TempDir(), "unmounted")}
	s := b.open()
	if kept, err := s.KeepBlocks([]setaside.Block{{Data: []byte("one")}}); err == nil {
		t.Errorf("blocks were kept in %s", kept)
	}
	if kept, err := s.KeepFile(b.path("journal")); err == nil {
		t.Errorf("a file was kept in %s", kept)
	}
	b.must(os.Mkdir(b.dir, 0o700))
	b.keep(s, 0, "two", "Data.fs.damaged0")
	b.want("Data.fs.damaged0", heading+"offset 0 length 3\ntwo\n")
}
