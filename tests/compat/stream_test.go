package compat

//lint:file-ignore SA1019 This file is also compiled in earlier releases.

import (
	"context"
	"errors"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStreamProtocol is like TestClusterProtocol for the calls that write, read or examine a whole log. The backend
// is a real one, and the log has fixed tids, so that the listing can hold the binary encodings.
func TestStreamProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire := t.Context(), &wiretap{fixedTIDs: true}
	s, source := remoteFile(t, wire), fixedLog(t)
	wire.decoded("leader got the weight", streamLog(t, s, source))
	same(t, "the streamed log", contents(t, s), contents(t, source))

	fingerprint, err := s.(compare.Inspector).FingerprintAt(ctx, 200)
	testutil.Must(t, err)
	wire.decoded("leader got FingerprintAt", fingerprint)
	horizon, err := s.(compare.Inspector).PackHorizon(ctx)
	testutil.Must(t, err)
	wire.decoded("leader got PackHorizon", horizon)

	objects, err := s.(inventory.Taker).TakeInventory(ctx, 100)
	testutil.Must(t, err)
	defer objects.Close()
	limit := inventory.Limit{Bytes: 1 << 20, Time: time.Hour}
	scanned, err := objects.Scan(ctx, limit)
	testutil.Must(t, err)
	entries, err := objects.List(ctx, 0, limit)
	testutil.Must(t, err)
	wire.decoded("leader got the inventory", scanned, entries)
	keep(t, "stream-wire", streamListing(t, wire))
}

// TestMaintenanceProtocol is like TestStreamProtocol for a resync that reuses the blobs which the host has set
// aside, for the digests of a verification, and for the calls that read and accept damage.
func TestMaintenanceProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire := t.Context(), &wiretap{fixedTIDs: true}
	s, source := remoteFile(t, wire), fixedLog(t)
	streamLog(t, s, source)
	testutil.Must(t, can[storage.Truncater](t, s).TruncateAfter(ctx, 0, 400))
	streamLog(t, s, source)
	same(t, "the log after the resync", contents(t, s), contents(t, source))

	objects, err := s.(inventory.Taker).TakeInventory(ctx, 100)
	testutil.Must(t, err)
	defer objects.Close()
	digests, err := objects.(inventory.Digester).Digest(ctx, inventory.DigestRequest{
		After: 100, Through: 400, Limit: inventory.Limit{Bytes: 1 << 20, Time: time.Hour},
	})
	testutil.Must(t, err)
	wire.decoded("leader got the digests", digests)

	for _, err := range s.Iterate(checksum.Salvaging(ctx), 0, raidstorage.MaxTID) {
		testutil.Must(t, err)
	}
	testutil.Must(t, s.(native.Certifier).Certify(ctx, 200))
	keep(t, "maintenance-wire", only(`^(append|scan inventory|certify|leader got)|Salvage|NAME (saved|certify)$`, streamListing(t, wire)))
}

// remoteFile returns an empty file storage on another host, which is closed when the test ends.
func remoteFile(t *testing.T, wire *wiretap) raidstorage.Storage {
	t.Helper()
	dir := t.TempDir()
	s, err := remote.Dial(t.Context(), export(t, wire, func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	}))
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// streamLog appends the log of source to the empty storage s, and returns the weight that its host has reported.
func streamLog(t *testing.T, s, source raidstorage.Storage) int64 {
	t.Helper()
	var applied atomic.Int64
	stream, last := s.(logcopy.Streamer).NewStream(func(weight int64) { applied.Add(weight) }), raidstorage.TID(0)
	for txn, err := range source.Iterate(t.Context(), 0, raidstorage.MaxTID) {
		testutil.Must(t, err)
		testutil.Must(t, stream.Append(t.Context(), txn, last))
		last = txn.TID
	}
	testutil.Must(t, stream.Flush(t.Context()))
	return applied.Load()
}

// streamListing omits heartbeats, and how the host divides its reports of an append, which depend on timing.
func streamListing(t *testing.T, wire *wiretap) []string {
	t.Helper()
	timed := regexp.MustCompile(`: host: (wait|stuck)|^append( bytes)?: host: appended: (listed|followed by|with\.)`)
	return slices.DeleteFunc(wire.listing(t), timed.MatchString)
}

// fixedLog returns a log with a packed transaction, a blob, a deletion, and a record that refers to earlier data.
func fixedLog(t *testing.T) raidstorage.Storage {
	t.Helper()
	ctx, s := t.Context(), openFile(t, t.TempDir())
	commit := func(meta raidstorage.Meta, change func(raidstorage.Txn) error) {
		txn, err := s.Begin(ctx, meta)
		testutil.Must(t, err)
		testutil.Must(t, change(txn))
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		_, err = txn.Finish(ctx)
		testutil.Must(t, err)
	}
	commit(raidstorage.Meta{TID: 100, Status: raidstorage.StatusPacked}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, 0, 0, []byte(storagetest.Pickled("root")))
	})
	commit(raidstorage.Meta{TID: 200, User: []byte("jim"), Description: []byte("second"), Extension: []byte("\x80\x03}.")}, func(txn raidstorage.Txn) error {
		return errors.Join(txn.Store(ctx, 0, 100, []byte(storagetest.Pickled("root", 300))), txn.Store(ctx, 300, 0, []byte(storagetest.Pickled("new"))))
	})
	commit(raidstorage.Meta{TID: 300}, func(txn raidstorage.Txn) error { return txn.(raidstorage.UndoTxn).Undo(ctx, 200) })
	commit(raidstorage.Meta{TID: 400}, func(txn raidstorage.Txn) error {
		return txn.(raidstorage.BlobTxn).StoreBlob(ctx, 2, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("a photo"))
	})
	return s
}

// TestPlacementProtocol lists the parts of the handshake with which a host holds a backend back from a resync.
func TestPlacementProtocol(t *testing.T) {
	t.Parallel()
	wire, path := &wiretap{}, filepath.Join(t.TempDir(), "Data.fs")
	state := placement.State{
		Origins: []mounts.Origin{{Dir: "/srv/zeo", Point: "/srv", Inner: "/zeo"}},
		Restore: placement.Restore{ID: "12ab", Partial: "/srv/zeo/Data.fs.partial"},
	}
	held := make(chan error, 1)
	opts := export(t, wire, func(ctx context.Context) (raidstorage.Storage, error) {
		wire.decoded("backend got the request", openargs.Of(ctx).Placement)
		if err := <-held; err != nil {
			return nil, err
		}
		openargs.Of(ctx).Report(state)
		return filestorage.Open(ctx, path, filestorage.Options{})
	})
	for _, sent := range []*placement.HeldError{{Reason: "no disk"}, {Reason: "an earlier time", Restored: true}} {
		held <- sent
		ctx, _ := openargs.WithPlacement(t.Context(), placement.Request{Accepted: state, Resync: true})
		_, err := remote.Dial(ctx, opts)
		if got, ok := errors.AsType[*placement.HeldError](err); !ok || got.Restored != sent.Restored {
			t.Errorf("the host sent %#v, the leader got %#v", sent, err)
		}
	}
	close(held)
	ctx, found := openargs.WithPlacement(t.Context(), placement.Request{Override: true, Redundant: true})
	s, err := remote.Dial(ctx, opts)
	testutil.Must(t, err)
	defer s.Close()
	wire.decoded("leader got the state", *found)
	keep(t, "placement-wire", only(`placement=|failed (held|restored):| got `, wire.listing(t)))
}
