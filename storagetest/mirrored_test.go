package storagetest_test

import (
	"context"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

type newBackend = func(t testing.TB, dir string) storage.Backend

func fileBackend(_ testing.TB, dir string) storage.Backend {
	opts := filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync}
	return filestorage.Backend(filepath.Base(dir), filepath.Join(dir, "Data.fs"), opts)
}

// wrappedFile returns files behind a wrapper.
func wrappedFile(wrap func(storage.Forwarder) storage.Storage) newBackend {
	return func(t testing.TB, dir string) storage.Backend {
		b := fileBackend(t, dir)
		open := b.Open
		b.Open = func(ctx context.Context) (storage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return wrap(storage.Forwarder{Inner: s}), nil
		}
		return b
	}
}

// Without rule V22: a wrapper encrypts blobs, and inherits StageBlob. The repair of a lost blob stores the plain text below
// it, and readers get that text decrypted.
func TestRepairDoesNotWritePastAWrapper(t *testing.T) {
	t.Parallel()
	backend, dir := wrappedFile(func(f storage.Forwarder) storage.Storage { return masked{f} }), t.TempDir()
	damaged, other := backend(t, dir), backend(t, t.TempDir())
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{damaged, other}})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	tid := storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 0, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("secret"))
	})
	files, _ := filepath.Glob(dir + "/blobs/*/*/*/*/*/*/*/*/*.blob")
	if len(files) != 1 || os.Remove(files[0]) != nil {
		t.Fatalf("cannot remove the blob among %q", files)
	}
	wantNoFile := func(after string) {
		t.Helper()
		if stored, err := os.ReadFile(files[0]); err == nil {
			t.Errorf("after the %s, the file has %q", after, stored)
		}
		blob, err := m.OpenBlob(t.Context(), 0, tid)
		if err != nil {
			t.Fatal(err)
		}
		defer blob.Close()
		if got, err := io.ReadAll(blob); string(got) != "secret" {
			t.Errorf("after the %s, a reader gets %q, %v", after, got, err)
		}
	}
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true})
	if err != nil || len(report.Listed) != 1 || !strings.Contains(report.Listed[0].Detail, "StageBlob") {
		t.Errorf("the repair reports %v, %v", report.Listed, err)
	}
	wantNoFile("repair")
	if err := m.Disable(t.Context(), damaged.Name, "for a resync"); err != nil {
		t.Fatal(err)
	}
	if err := m.RecoverWith(t.Context(), damaged.Name, raidstorage.RecoverOptions{Full: true}); err != nil {
		t.Error(err)
	}
	wantNoFile("resync")
	if err := m.Remove(t.Context(), other.Name); err == nil {
		t.Error("the backend with the last copy was removed")
	}
}

// masked stands for a wrapper that encrypts blobs in every method that reads or commits them.
type masked struct{ storage.Forwarder }

type maskedBlob struct {
	io.Reader
	io.Closer
}

func (b maskedBlob) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	for i := range p[:n] {
		p[i] ^= 0xff
	}
	return n, err
}

func maskOpened(blob io.ReadCloser, err error) (io.ReadCloser, error) {
	if err != nil {
		return nil, err
	}
	return maskedBlob{blob, blob}, nil
}

func maskRecord(r storage.Record) storage.Record {
	if open := r.OpenBlob; open != nil {
		r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return maskOpened(open(ctx)) }
	}
	return r
}

func maskRecords(records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		records(func(r storage.Record, err error) bool { return yield(maskRecord(r), err) })
	}
}

func (m masked) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	return maskOpened(m.Forwarder.OpenBlob(ctx, oid, tid))
}

func (m masked) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return maskRecords(m.Forwarder.CurrentRecords(ctx, from))
}

func (m masked) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		m.Inner.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			if err != nil {
				return yield(nil, err)
			}
			plain := *txn
			plain.Records = maskRecords(txn.Records)
			return yield(&plain, nil)
		})
	}
}

func (m masked) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := m.Inner.Begin(ctx, meta)
	return maskedTxn{storage.TxnForwarder{Inner: txn}}, err
}

type maskedTxn struct{ storage.TxnForwarder }

func (t maskedTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	return t.TxnForwarder.StoreBlob(ctx, oid, serial, data, maskedBlob{Reader: blob})
}

func (t maskedTxn) Restore(ctx context.Context, r storage.Record) error {
	return t.Inner.Restore(ctx, maskRecord(r))
}
