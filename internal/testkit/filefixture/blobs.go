package filefixture

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// BlobRecord is what ZODB stores for a blob.
const BlobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// BushyPath returns a blob's path in a bushy directory, as ZODB documents it.
func BushyPath(oid byte, tid storage.TID) string {
	digits := strings.TrimLeft(tid.String(), "0")
	if len(digits)%2 == 1 {
		digits = "0" + digits
	}
	return fmt.Sprintf("%s0x%02x/0x%s.blob", strings.Repeat("0x00/", 7), oid, digits)
}

// Bushy returns the function that names the blobs in a bushy directory.
func Bushy(dir string) func(storage.OID, storage.TID) string {
	return func(oid storage.OID, tid storage.TID) string {
		return filepath.Join(dir, BushyPath(byte(oid), tid))
	}
}

// Lawn creates a blob directory with the lawn layout.
func Lawn(t testing.TB, dir string) {
	t.Helper()
	Mkdir(t, dir)
	Write(t, filepath.Join(dir, ".layout"), []byte("lawn"))
}

// OpenBlobs opens a storage with the blob directory path.blobs. The test closes it.
func OpenBlobs(t testing.TB, path string, opts filestorage.Options) *filestorage.Storage {
	t.Helper()
	opts.BlobDir = path + ".blobs"
	return Open(t, path, opts)
}

// PutBlob stores a new revision of a blob.
func PutBlob(t testing.TB, s *filestorage.Storage, oid storage.OID, content string) storage.TID {
	t.Helper()
	serial := SerialOf(t, s, oid)
	return Commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oid, serial, []byte(BlobRecord), strings.NewReader(content))
	})
}

// ReadAll reads and closes a blob that was just opened.
func ReadAll(r io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	b, err := io.ReadAll(r)
	return string(b), errors.Join(err, r.Close())
}

// WantBlob checks the contents of a blob.
func WantBlob(t testing.TB, s *filestorage.Storage, oid storage.OID, tid storage.TID, want string) {
	t.Helper()
	got, err := ReadAll(s.OpenBlob(t.Context(), oid, tid))
	if err != nil || got != want {
		t.Errorf("the blob of %v at %v is %.40q (%v), want %.40q", oid, tid, got, err, want)
	}
}

// WantNoBlob checks that a revision has no blob.
func WantNoBlob(t testing.TB, s *filestorage.Storage, oid storage.OID, tid storage.TID) {
	t.Helper()
	_, err := ReadAll(s.OpenBlob(t.Context(), oid, tid))
	WantErr[*storage.NotFoundError](t, err)
}
