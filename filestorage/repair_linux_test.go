package filestorage_test

import (
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// No kind of file at the journal's path may block Open.
func TestFIFOAtTheJournalPathDoesNotBlockOpen(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(5))
	if err := syscall.Mkfifo(r.path+".mending", 0o600); err != nil {
		t.Fatal(err)
	}
	s := openFor(t, r.path, filestorage.Options{})
	if _, err := r.repairRecord(s); err != nil {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	r.wantFile(r.sound)
}
