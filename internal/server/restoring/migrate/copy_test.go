package migrate

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

type memoryTermStore struct{ raidstorage.MemoryRegister }

func (*memoryTermStore) Term() uint64 { return 1 }

// A damaged copy prevents the first start after the cluster. A pipe plays the slow disk.
func TestTheEndOfATermDoesNotDamageNotesThatAreBeingCopied(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	temporary := path + copySuffix + ".new"
	if err := errors.Join(os.WriteFile(path, nil, 0o600), syscall.Mkfifo(temporary, 0o600)); err != nil {
		t.Fatal(err)
	}
	mirror := Mirror{Files: []File{{Backend: "a", Path: path}}}
	s := NewCopyingStore(new(memoryTermStore), mirror, slog.New(slog.DiscardHandler))
	largerThanThePipe := json.RawMessage(`"` + strings.Repeat("x", 2<<20) + `"`)
	if err := errors.Join(s.WriteNote(t.Context(), statekinds.Referrers, largerThanThePipe),
		s.CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1, InSync: []string{"a"}})); err != nil {
		t.Fatal(err)
	}
	disk, err := os.Open(temporary) // returns when the write has begun
	if err = errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	defer disk.Close()
	if written, err := io.ReadAll(disk); err != nil || !json.Valid(written) {
		t.Errorf("the %d bytes in the file are not one copy of the notes: %v", len(written), err)
	}
}
