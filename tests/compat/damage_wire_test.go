package compat

//lint:file-ignore SA1019 This file is also compiled in earlier releases.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestDamagedBlobProtocol is like TestStreamProtocol for a blob without an intact copy. A leader reads it in each mode,
// and copies it as bytes and as records. Each copy must arrive with the sums of the original.
func TestDamagedBlobProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, dir := t.Context(), &wiretap{fixedTIDs: true}, summedFiles(t)
	source := checkedFile(t, wire, dir, &stubPeers{})
	setBlob(t, dir, 2, "blob X")
	wire.decoded("leader got a report", readBlob(heal.WithMode(ctx, heal.Reporting), t, source, 2))
	wire.decoded("leader got a blob to copy", readBlob(heal.ForCopy(ctx), t, source, 2))

	asBytes, asRecords := checkedFile(t, wire, t.TempDir(), &stubPeers{}), checkedFile(t, wire, t.TempDir(), &stubPeers{})
	copyBytes(t, asBytes, source)
	streamLog(t, asRecords, source)
	for name, copied := range map[string]raidstorage.Storage{"bytes": asBytes, "records": asRecords} {
		wire.decoded("leader got from the copy of "+name, readBlob(heal.ForCopy(ctx), t, copied, 2))
	}

	writeFile(t, dir+"/blobs.old/"+blobdir.File("bushy", 2, blobTID(2)), []byte("blob 2"))
	wire.decoded("leader got a blob that was set aside", readBlob(heal.WithMode(ctx, heal.SetAside), t, source, 2))

	// Of the streams of the copies, only the chunk that ends the damaged blob is listed. Other tests have the rest.
	all, end := streamListing(t, wire), regexp.MustCompile(`^([a-z ]+: \w+):.*(fffffffe\w{8}7b22\w*?66616c73657d)`)
	var ends []string
	for _, line := range all {
		if m := end.FindStringSubmatch(line); m != nil {
			ends = append(ends, m[1]+": a damaged blob ends with "+m[2])
		}
	}
	lines := only(`^(read blob|leader got)|^read bytes: leader: .*copying|NAME damaged$`, all)
	keep(t, "damaged-blob-wire", append(lines, ends...))
}

// TestBlobCheckProtocol lists the calls with which a leader has a host hash and count its blobs, and check its other files.
func TestBlobCheckProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, dir := heal.Direct(t.Context()), &wiretap{fixedTIDs: true}, summedFiles(t)
	peers := &stubPeers{}
	s := checkedFile(t, wire, dir, peers)
	for _, depth := range []inventory.BlobDepth{inventory.BlobPresence, inventory.BlobContents} {
		objects, err := s.(inventory.Taker).TakeInventory(ctx, 100)
		testutil.Must(t, err)
		digests, err := objects.(inventory.Digester).Digest(ctx, inventory.DigestRequest{
			After: 200, Through: 300, Blobs: depth, Limit: inventory.Limit{Bytes: 1 << 20, Time: time.Hour},
		})
		testutil.Must(t, err)
		objects.Close()
		wire.decoded(fmt.Sprint("leader got the digests of depth ", depth), digests)
	}

	flipBit(t, dir+"/Data.fs.sums", "")
	testutil.Must(t, s.(sumkeeper.Keeper).CheckFiles(ctx))
	eventually(t, "the report of the damaged file", func() bool { return peers.auxiliary.Load() })

	var count *sumkeeper.BlobCount
	eventually(t, "the count of the blobs", func() bool {
		coverage, err := s.(sumkeeper.Keeper).Coverage(ctx)
		count = coverage.Blobs
		return err == nil && count != nil
	})
	wire.decoded("leader got the count", count)
	_, err := s.(raidstorage.RoomTeller).Room(ctx, true)
	testutil.Must(t, err)
	const wanted = `^(scan inventory|check files|leader got)|^coverage: host: done: with.Blobs|^disk.*: leader|NAME files$`
	keep(t, "blob-check-wire", only(wanted, streamListing(t, wire)))
}

// blobRead is the result of reading a blob.
type blobRead struct {
	Data              string
	Corrupt, Confined bool // kinds of error
	Damage            *heal.DamagedBlobError
}

// readBlob reads a blob that writeLog has stored. Any other error than those of blobRead ends the test.
func readBlob(ctx context.Context, t *testing.T, s raidstorage.Storage, oid raidstorage.OID) (r blobRead) {
	t.Helper()
	f, err := can[raidstorage.BlobLoader](t, s).OpenBlob(ctx, oid, blobTID(oid))
	if err == nil {
		defer f.Close()
		var data []byte
		data, err = io.ReadAll(f)
		r.Data = string(data)
	}
	r.Corrupt, r.Confined, r.Damage = errors.As(err, new(*raidstorage.CorruptError)), heal.IsConfined(err), heal.DamageOf(err)
	if r == (blobRead{Data: r.Data}) {
		testutil.Must(t, err)
	}
	return r
}
