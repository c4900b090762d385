package remote_test

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// waitingBytes are the bytes of a blob, whose end comes when goOn is closed.
type waitingBytes struct {
	content string
	readers chan struct{} // gets a value from each one that has come so far
	goOn    chan struct{}
}

func (w *waitingBytes) ReadAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > int64(len(w.content)/2) {
		w.readers <- struct{}{}
		<-w.goOn
	}
	return strings.NewReader(w.content).ReadAt(p, off)
}

// C1: while the file here and the one of another host get a blob, the leader's commits go on.
func TestC1ABlobOnItsWayToAnotherHostHoldsUpNobody(t *testing.T) {
	t.Parallel()
	file := func() (opener, string) {
		dir := t.TempDir()
		return inFile(dir, filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}), dir
	}
	here, _ := file()
	there, _ := file()
	elsewhere := lender(t, there)
	address := port(t, nil, map[string]*remote.Exporter{"main/a": elsewhere})
	m := mirrorOf(t, here, func(ctx context.Context) (raidstorage.Storage, error) {
		return remote.Dial(ctx, borrowing(t, address, 1))
	})
	storagetest.Commit(t, m, map[raidstorage.OID]string{0: storagetest.Pickled("root")})
	content := strings.Repeat("0123456789", 200_000)
	bytes := &waitingBytes{content, make(chan struct{}, 100), make(chan struct{})}
	var taken []raidstorage.TakenBlob
	var failed error
	var upload sync.WaitGroup
	upload.Go(func() {
		taken, failed = m.TakeBlobs(t.Context(), []raidstorage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(bytes, 0, int64(len(content)))}})
	})
	<-bytes.readers
	<-bytes.readers
	storagetest.Commit(t, m, map[raidstorage.OID]string{2: storagetest.Pickled("small")})
	close(bytes.goOn)
	upload.Wait()
	if failed != nil {
		t.Fatal(failed)
	}
	blob, err := taken[0].Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	tid := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), blob)
	})
	taken[0].Release()
	if status := m.Status(); status.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v", status.Condition)
	}
	s := lend(t, elsewhere, 2)
	stored, err := s.(raidstorage.BlobLoader).OpenBlob(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(stored)
	if err = errors.Join(err, stored.Close()); err != nil || string(got) != content {
		t.Errorf("the other host has %d bytes, %v", len(got), err)
	}
}
