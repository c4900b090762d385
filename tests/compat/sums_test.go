//go:build long || interop

package compat

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The fixture of TestStoredSums has more blobs than the first level of the table of sums holds, and one that
// needs two slots. Their oids start at 1.
const (
	summedBlobs = 260
	largeBlob   = 7<<20 + 1
)

// TestStoredSums damages backend a of a release's mirror before the first start: a complete block of its log, the
// incomplete last one, and every blob. No scrub or verification runs, so only the release's sums can reveal that.
func TestStoredSums(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeSums(t, filepath.Join(dir, "sums"))
	}
	for _, fixture := range released(t, "sums") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
			for _, line := range listing(t, fixture+"/blobs.txt") {
				var oid raidstorage.OID
				var name string
				_, err := fmt.Sscanf(line, "%d %s", (*uint64)(&oid), &name)
				testutil.Must(t, err)
				data := summedBlob(oid)
				writeFile(t, dir+"/b/blobs/"+name, data)
				data[len(data)-1] ^= 1
				writeFile(t, dir+"/a/blobs/"+name, data)
			}
			flipBit(t, dir+"/a/Data.fs", "in a complete block")
			flipBit(t, dir+"/a/Data.fs", "in the last block")

			m := openPair(t, dir)
			checkSummed(t, "the mirror", m)
			eventually(t, "the repairs to be counted", func() bool { return m.Status().Backends[0].Counters.Repairs >= summedBlobs+2 })
			if got := states(m); got != "a in sync, b in sync" {
				t.Errorf("after the repairs: %s", got)
			}
			for _, b := range m.Status().Backends {
				if damaged := b.Name == "a"; damaged != (b.Counters.ChecksumErrors > 0) {
					t.Errorf("backend %s has %d checksum errors", b.Name, b.Counters.ChecksumErrors)
				}
			}
			closeStored(t, m)

			alone, err := filestorage.Open(t.Context(), dir+"/a/Data.fs", filestorage.Options{BlobDir: dir + "/a/blobs"})
			testutil.Must(t, err)
			defer alone.Close()
			checkSummed(t, "a alone", alone)
		})
	}
}

// checkSummed reads all that makeSums has committed.
func checkSummed(t *testing.T, what string, s raidstorage.Storage) {
	t.Helper()
	for oid, text := range map[raidstorage.OID]string{0: "in a complete block", summedBlobs + 1: "in the last block"} {
		if rev, err := s.LoadBefore(t.Context(), oid, raidstorage.MaxTID); err != nil || !bytes.Contains(rev.Data, []byte(text)) {
			t.Errorf("%s: object %v is %q, %v", what, oid, rev.Data, err)
		}
	}
	for oid := raidstorage.OID(1); oid <= summedBlobs; oid++ {
		rev, err := s.LoadBefore(t.Context(), oid, raidstorage.MaxTID)
		testutil.Must(t, err)
		f, err := can[raidstorage.BlobLoader](t, s).OpenBlob(t.Context(), oid, rev.Serial)
		testutil.Must(t, err)
		data, err := io.ReadAll(f)
		testutil.Must(t, f.Close())
		if err != nil || !bytes.Equal(data, summedBlob(oid)) {
			t.Fatalf("%s: the blob of object %v is damaged (%v)", what, oid, err)
		}
	}
}

// summedBlob returns the contents of a blob. The fixtures omit these files to stay small, so the result must never change.
func summedBlob(oid raidstorage.OID) []byte {
	data := make([]byte, 16)
	if oid == 1 {
		data = make([]byte, largeBlob)
	}
	_, _ = rand.NewChaCha8([32]byte{byte(oid), byte(oid >> 8)}).Read(data) // it cannot fail
	return data
}

// makeSums writes the files that TestStoredSums describes, with a list of the blob files in their place.
func makeSums(t *testing.T, to string) {
	t.Helper()
	ctx, dir := t.Context(), t.TempDir()
	m := openPair(t, dir)
	storagetest.Commit(t, m, map[raidstorage.OID]string{0: storagetest.Pickled("in a complete block")})
	txn, err := m.Begin(ctx, raidstorage.Meta{})
	testutil.Must(t, err)
	for oid := raidstorage.OID(1); oid <= summedBlobs; oid++ {
		testutil.Must(t, txn.(raidstorage.BlobTxn).StoreBlob(ctx, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), bytes.NewReader(summedBlob(oid))))
	}
	_, err = txn.Vote(ctx)
	testutil.Must(t, err)
	tid, err := txn.Finish(ctx)
	testutil.Must(t, err)
	storagetest.Commit(t, m, map[raidstorage.OID]string{summedBlobs + 1: storagetest.Pickled("in the last block")})
	closeStored(t, m)

	var blobs []string
	for oid := raidstorage.OID(1); oid <= summedBlobs; oid++ {
		name := blobdir.File("bushy", oid, tid)
		blobs = append(blobs, fmt.Sprintf("%d %s", uint64(oid), name))
		testutil.Must(t, os.Remove(dir+"/a/blobs/"+name))
		testutil.Must(t, os.Remove(dir+"/b/blobs/"+name))
	}
	saveMirrors(t, to, dir)
	writeListing(t, to+"/blobs.txt", blobs)
}

// TestStoredRewrite opens a mirror whose backend a has lost a transaction to another program. A release has noticed
// that and replaced the file's sums, so only its marker shows that the logs differ although they end alike.
func TestStoredRewrite(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeRewritten(t, filepath.Join(dir, "rewritten"))
	}
	for _, fixture := range released(t, "rewritten") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			dir := t.TempDir()
			testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
			m := openPair(t, dir)
			defer closeStored(t, m)
			if got := states(m); strings.Contains(got, "a in sync") || !strings.Contains(got, "b in sync") {
				t.Errorf("after the start: %s", got)
			}
			same(t, "the mirror", contents(t, m), listing(t, fixture+"/contents.txt"))
		})
	}
}

// makeRewritten writes the files that TestStoredRewrite describes.
func makeRewritten(t *testing.T, to string) {
	t.Helper()
	ctx, dir, other := t.Context(), t.TempDir(), t.TempDir()
	m := openPair(t, dir)
	var tids []raidstorage.TID
	for oid := range raidstorage.OID(5) {
		tids = append(tids, storagetest.Commit(t, m, map[raidstorage.OID]string{oid: storagetest.Pickled("an object")}))
	}
	lines := contents(t, m)
	salvaged := openFile(t, other)
	for from, err := range m.Iterate(ctx, 0, raidstorage.MaxTID) {
		if testutil.Must(t, err); from.TID == tids[1] {
			continue
		}
		txn, err := salvaged.Begin(ctx, from.Meta)
		testutil.Must(t, err)
		testutil.Must(t, txn.Store(ctx, raidstorage.OID(slices.Index(tids, from.TID)), 0, []byte(storagetest.Pickled("an object"))))
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		_, err = txn.Finish(ctx)
		testutil.Must(t, err)
	}
	closeStored(t, m)
	testutil.Must(t, salvaged.Close())
	testutil.Must(t, os.Rename(other+"/Data.fs", dir+"/a/Data.fs"))
	testutil.Must(t, os.Remove(dir+"/a/Data.fs.index"))
	testutil.Must(t, openFile(t, dir+"/a").Close())
	saveMirrors(t, to, dir)
	writeListing(t, to+"/contents.txt", lines)
}

// openPair opens the mirror of the backends a and b in dir. It reads from a while it can, and starts no maintenance.
func openPair(t *testing.T, dir string, force ...string) *raidstorage.Mirror {
	t.Helper()
	lines := []string{"<zeo>", "address 127.0.0.1:9100", "</zeo>", "<raidstorage main>", "state-dir " + dir + "/state",
		"read-policy primary-first", "cache-size off", "auto-recover off", "scrub-interval off"}
	for _, name := range []string{"a", "b"} {
		testutil.Must(t, os.MkdirAll(filepath.Join(dir, name), 0o755))
		lines = append(lines, "<filestorage "+name+">", "path "+dir+"/"+name+"/Data.fs", "blob-dir "+dir+"/"+name+"/blobs", "</filestorage>")
	}
	path := filepath.Join(t.TempDir(), "zeo.conf")
	writeListing(t, path, append(lines, "</raidstorage>"))
	c, err := config.Load(path, config.Options{})
	testutil.Must(t, err)
	c.Storages[0].Kind.(*config.Mirror).Force = force
	opened, err := c.Open(t.Context(), nil)
	testutil.Must(t, err)
	return opened.Mirrors["main"]
}
