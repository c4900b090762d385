package filestorage_test

import (
	"crypto/sha256"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// digestedObject is a record with an optional blob, whose file is deleted if its contents are "lost".
type digestedObject struct {
	oid        storage.OID
	data, blob string
}

// digestOf returns the digest of a transaction with the given records, in a new storage.
func digestOf(t *testing.T, req inventory.DigestRequest, objects ...digestedObject) inventory.Digest {
	ctx, dir := t.Context(), t.TempDir()
	s, err := filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	testutil.Must(t, err)
	defer s.Close()
	tid, err := storage.Update(ctx, s, storage.Meta{TID: 100}, func(txn storage.Txn) error {
		for _, o := range objects {
			if data := []byte("cZODB.blob\nBlob\n." + o.data); o.blob != "" {
				testutil.Must(t, storage.StoreBlob(ctx, txn, o.oid, 0, data, strings.NewReader(o.blob)))
			} else {
				testutil.Must(t, txn.Store(ctx, o.oid, 0, []byte(o.data)))
			}
		}
		return nil
	})
	testutil.Must(t, err)
	for _, o := range objects {
		if path, _ := s.BlobPath(ctx, o.oid, tid); o.blob == "lost" {
			testutil.Must(t, os.Remove(path))
		}
	}
	taken, err := s.TakeInventory(ctx, 0)
	testutil.Must(t, err)
	defer taken.Close()
	req.Through, req.Limit = tid, inventory.Limit{Bytes: 1 << 30, Time: time.Hour}
	digests, err := taken.(inventory.Digester).Digest(ctx, req)
	testutil.Must(t, err)
	return digests[0]
}

func TestDigestsSpareTheComparisonOnlyOfEqualBlobs(t *testing.T) {
	t.Parallel()
	page, a, b := digestedObject{1, "page", ""}, digestedObject{2, "N.", "a"}, digestedObject{3, "N.", "b"}
	for name, c := range map[string]struct {
		objects            []digestedObject
		presence, contents bool // whether that depth takes them for page, a and b
	}{
		"equal":            {[]digestedObject{page, a, b}, true, true},
		"in another order": {[]digestedObject{b, a, page}, true, true},
		"other contents":   {[]digestedObject{page, a, {3, "N.", "c"}}, true, false},
		"swapped contents": {[]digestedObject{page, {2, "N.", "b"}, {3, "N.", "a"}}, true, false},
		"other blob data":  {[]digestedObject{page, a, {3, "}.", "b"}}, false, false},
		"other page":       {[]digestedObject{{1, "Page", ""}, a, b}, false, false},
		"lost":             {[]digestedObject{page, a, {3, "N.", "lost"}}, false, false},
	} {
		for depth, want := range []bool{inventory.NoBlobs: false, inventory.BlobPresence: c.presence, inventory.BlobContents: c.contents} {
			req := inventory.DigestRequest{Blobs: inventory.BlobDepth(depth)}
			digest := digestOf(t, req, c.objects...)
			if spared := !digest.Examine && digest == digestOf(t, req, page, a, b); spared != want {
				t.Errorf("%s at depth %d: the comparison is spared: %v", name, depth, spared)
			}
		}
	}
}

func TestDigestsDescribeSmallBlobsAndLeaveLargeOnesToTheRateLimit(t *testing.T) {
	t.Parallel()
	var got []inventory.Blob
	req := inventory.DigestRequest{Blobs: inventory.BlobContents, SHA256: true, VisitBlob: func(b inventory.Blob) { got = append(got, b) }}
	digestOf(t, req, digestedObject{1, "N.", "small"})
	large := digestOf(t, req, digestedObject{1, "N.", strings.Repeat("large", 2<<20)})
	if want := (inventory.Blob{OID: 1, TID: 100, Size: 5, SHA256: sha256.Sum256([]byte("small"))}); len(got) != 1 || got[0] != want || !large.Examine {
		t.Errorf("got the blobs %+v, and for a large one the digest %+v", got, large)
	}
}
