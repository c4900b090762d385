package indexsaver_test

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
)

var errDisk = errors.New("the disk has failed")

// stuckSums fails to install the sums.
type stuckSums struct{ vfs.FS }

func (d stuckSums) Rename(old, new string) error {
	if strings.HasSuffix(new, indexsaver.SumsSuffix) {
		return errDisk
	}
	return d.FS.Rename(old, new)
}

// Open extends the sums only over what the index does not cover.
func TestIndexIsReplacedOnlyIfItIsCompleteAndHasItsSums(t *testing.T) {
	fail := func(io.Writer) error { return errDisk }
	for name, spoil := range map[string]func(*indexsaver.Saver, *indexsaver.Snapshot){
		"writing the index": func(_ *indexsaver.Saver, snap *indexsaver.Snapshot) { snap.Write = fail },
		"writing the sums":  func(_ *indexsaver.Saver, snap *indexsaver.Snapshot) { snap.Sums = fail },
		"renaming the sums": func(s *indexsaver.Saver, _ *indexsaver.Snapshot) { s.FS = stuckSums{s.FS} },
	} {
		s, contents := newSaver(t, -1, 0)
		next := snapshot(200)
		next.Sums = next.Write
		if err := s.Save(snapshot(100)); err != nil {
			t.Fatal(err)
		}
		spoil(s, &next)
		if err := s.Save(next); !errors.Is(err, errDisk) || contents() != "100" {
			t.Errorf("%s fails: the save returns %v, and the index is %q", name, err, contents())
		}
	}
}
