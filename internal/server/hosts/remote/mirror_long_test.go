//go:build long

package remote_test

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The remote file has a corrupted record, and has lost a blob of several chunks. Only the checksums
// show which record is right.
func TestAVerificationRepairsAnotherHostsFile(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.lead("one", nil)
	record := storagetest.Pickled("to be damaged")
	if _, err := mirrorfixture.Commit(m, 1, record); err != nil {
		t.Fatal(err)
	}
	blob := strings.Repeat("a blob of 3 MB ", 200_000)
	tid := commitBlob(t, m, 2, blob)

	path := filepath.Join(p.dirs[1], "Data.fs")
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	// Use the last match, because the description contains the same text.
	if _, err := f.WriteAt([]byte("To"), int64(bytes.LastIndex(data, []byte("to be damaged")))); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	removeBlobs(t, filepath.Join(p.dirs[1], "blobs"))

	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true, Blobs: true})
	if err != nil || report.Findings != 2 || report.Repaired != 2 {
		t.Errorf("the verification has repaired %d of %d: %v, %v", report.Repaired, report.Findings, report.Listed, err)
	}
	if n := len(m.Status().Membership.InSync); n != 2 {
		t.Errorf("%d members are in sync", n)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	two := export(t, p.exporters["two"], 100)
	mirrorfixture.WantData(t, two, 1, record)
	r, err := two.(raidstorage.BlobLoader).OpenBlob(t.Context(), 2, tid)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if got, err := io.ReadAll(r); err != nil || string(got) != blob {
		t.Errorf("the blob has %d bytes, want %d: %v", len(got), len(blob), err)
	}
}

func commitBlob(t *testing.T, m *raidstorage.Mirror, oid raidstorage.OID, blob string) raidstorage.TID {
	t.Helper()
	ctx := context.Background()
	txn, err := m.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if err := raidstorage.StoreBlob(ctx, txn, oid, 0, []byte(storagetest.Pickled("with a blob")), strings.NewReader(blob)); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(ctx); err != nil {
		t.Fatal(err)
	}
	tid, err := txn.Finish(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return tid
}

// removeBlobs removes the only blob file in dir.
func removeBlobs(t *testing.T, dir string) {
	t.Helper()
	n := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".blob") {
			n++
			err = os.Remove(path)
		}
		return err
	})
	if err != nil || n != 1 {
		t.Fatalf("%d blobs were removed: %v", n, err)
	}
}
