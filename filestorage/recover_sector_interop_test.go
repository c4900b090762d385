//go:build interop && linux

package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCheckAndRecoverContinueAfterRealBadSectors(t *testing.T) {
	t.Parallel()
	disk := disktest.NewSlow(t, 128<<20)
	path, blobs := filepath.Join(disk.Dir, "Data.fs"), filepath.Join(disk.Dir, "blobs")
	s := openFor(t, path, filestorage.Options{BlobDir: blobs, Durability: filestorage.NoSync})
	var tids []storage.TID
	for oid := range storage.OID(100) {
		tids = append(tids, put(t, s, oid, fmt.Sprint("page ", uint64(oid), strings.Repeat(".", 9000))))
		if oid != 50 {
			continue
		}
		undone := put(t, s, 20, "undone")
		tids = append(tids, commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			store := func(oid storage.OID) error {
				return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("the blob's contents"))
			}
			return errors.Join(txn.(storage.UndoTxn).Undo(t.Context(), undone), store(200), store(201))
		}))
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	intact, file := revisionsOf(t, path), read(t, path)
	var blocks []int64
	for _, offset := range []int{0, bytes.Index(file, []byte("page 20")) + 4500, len(file) - 8} {
		disk.BreakSector(path, int64(offset))
		blocks = append(blocks, int64(offset&^4095))
	}
	disk.BreakSector(filefixture.Bushy(blobs)(200, tids[51]), 0)
	wantBlocks := func(what string, all []filestorage.Finding, err error) {
		var named []int64
		for _, f := range all {
			if f.Kind == "unreadable" && !f.Object {
				named = append(named, f.Offset)
			}
		}
		if err != nil || !slices.Equal(named, blocks) {
			t.Fatalf("%s: got the blocks %v and error %v, want %v", what, named, err, blocks)
		}
	}
	all, _ := filefixture.CheckAll(t, path, filestorage.InspectOptions{Opaque: true})
	wantBlocks("check", all, nil)
	all = nil
	_, err := filestorage.Dump(t.Context(), path, io.Discard, filestorage.InspectOptions{Opaque: true, Found: func(f filestorage.Finding) { all = append(all, f) }})
	wantBlocks("dump", all, err)

	freshBlobs := filepath.Join(t.TempDir(), "blobs")
	fresh, all, report, err := salvage(t, path, filestorage.InspectOptions{Opaque: true, BlobDir: blobs, FreshBlobDir: freshBlobs})
	wantBlocks("recover", all, err)
	copied := revisionsOf(t, fresh)
	wantOnlyCommittedData(t, "recover", intact, copied, all)
	if lost := len(intact) - len(copied); lost != 6 {
		t.Errorf("%d transactions and records are lost, want 3 of each", lost)
	}
	if _, err := os.Stat(filefixture.Bushy(freshBlobs)(201, tids[51])); err != nil || report.Blobs != 1 || kindsOf(all)["blob"] != 1 {
		t.Errorf("got %d blobs, the findings %v and error %v; want one blob copied and one reported", report.Blobs, kindsOf(all), err)
	}
}
