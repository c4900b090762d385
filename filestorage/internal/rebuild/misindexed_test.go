package rebuild_test

import (
	"bytes"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// A mirror reopens the file only after its next health check.
func TestLoadsFailOnceARepairHasShownTheIndexToBeWrong(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	filefixture.Put(t, l.Storage, 1, "older balance")
	filefixture.Put(t, l.Storage, 1, "newer balance") // in the same block, which the first load therefore repairs
	other := l.Replica()
	l.Copies = nil
	l.Restart(func() {
		l.Write(bytes.Index(filefixture.Read(t, l.Path), []byte("newer"))-35, []byte{5}) // the oid
		l.Must(os.Remove(l.Path + ".index"))
	})
	l.Copies = append(l.Copies, other.Storage)
	for range 2 {
		if rev, err := l.LoadBefore(t.Context(), 1, storage.MaxTID); err == nil || storage.Classify(err) != storage.ClassFailure {
			t.Errorf("the load returns %q, %v", rev.Data, err)
		}
	}
	l.Restart(func() {})
	l.WantData(1, "newer balance")
}
