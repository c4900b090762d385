package filestorage

import (
	"errors"
	"path/filepath"
	"testing"
)

// The index would have positions of later transactions, which a crash can take back (rule X1).
func TestSnapshotThatHasLostTrackOfChangesIsNotSaved(t *testing.T) {
	t.Parallel()
	s, err := Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), Options{Durability: NoSync, SaveIndexAfter: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	s.index.Set(1, 100)
	snap, release, err := s.snapshotIndex()
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	s.index.Remove(1) // has the same effect as changes of a million objects
	if err := s.saver.Save(snap); !errors.Is(err, errStaleSnapshot) {
		t.Errorf("the save returns %v", err)
	}
}
