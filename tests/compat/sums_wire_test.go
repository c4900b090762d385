package compat

//lint:file-ignore SA1019 This file is also compiled in earlier releases.

import (
	"context"
	"errors"
	"io"
	"iter"
	"regexp"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestByteCopyProtocol is like TestStreamProtocol for a byte copy between two hosts, for the calls that manage
// sums, and for the scan with which a pack compares the backends.
func TestByteCopyProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, log := t.Context(), &wiretap{fixedTIDs: true}, fixedLog(t)
	source, target := checkedFile(t, wire, t.TempDir(), &stubPeers{}), checkedFile(t, wire, t.TempDir(), &stubPeers{})
	streamLog(t, source, log)

	empty, last := copyBytes(t, target, source)
	whole, err := source.(native.ByteCopier).Prefix(ctx)
	testutil.Must(t, err)
	wire.decoded("leader got the copy", empty, last, whole)
	same(t, "the copy", contents(t, target), contents(t, log))

	coverage, err := target.(sumkeeper.Keeper).Coverage(ctx)
	testutil.Must(t, err)
	wire.decoded("leader got the coverage", struct { // with the names that the releases have recorded
		Bytes, Covered                         int64
		Uncompared, Rewritten, Bare, BareBlobs bool
		Blobs                                  *sumkeeper.BlobCount
	}{
		coverage.Bytes, coverage.Covered, coverage.UncomparedImport, coverage.Rewritten,
		coverage.OpenedWithoutSums, coverage.OpenedWithoutBlobSums, coverage.Blobs,
	})
	disputed := sumkeeper.Verification{Through: 400, Agreed: true, Blobs: true, Except: []uint64{200, 300}}
	for _, call := range []sumsCall{adoptVerified(disputed), trust(false)} {
		adopted, err := call(ctx, target.(sumkeeper.Keeper), sumkeeper.BlobsOnly)
		testutil.Must(t, err)
		wire.decoded("leader got the adoption", adopted)
	}

	objects, err := target.(inventory.Taker).TakeInventory(ctx, 100)
	testutil.Must(t, err)
	defer objects.Close()
	sum, err := inventory.ScanForPack(ctx, objects, inventory.PackScanRequest{Through: 200, Last: 400, BytesPerSecond: 1 << 30})
	testutil.Must(t, err)
	wire.decoded("leader got the sum of the log", sum)
	keep(t, "bytes-wire", only(`^(prefix|read bytes|append bytes|coverage|adopt|scan inventory|leader got)|NAME (bytes|sums|blobs.*)$`, streamListing(t, wire)))
}

// copyBytes copies source up to transaction 400. It returns the prefix of target before that, and its last tid afterwards.
func copyBytes(t *testing.T, target, source raidstorage.Storage) (native.Prefix, raidstorage.TID) {
	t.Helper()
	ctx := t.Context()
	before, err := target.(native.ByteCopier).Prefix(ctx)
	testutil.Must(t, err)
	last, err := target.(native.ByteCopier).AppendBytes(ctx, func(yield func(native.Piece) bool) {
		for piece, err := range source.(native.ByteCopier).ReadBytes(ctx, before, 400) {
			if testutil.Must(t, err); !yield(piece) {
				return
			}
		}
	})
	testutil.Must(t, err)
	return before, last
}

// TestRepairProtocol is like TestStreamProtocol for checked reads, and for the calls with which a host repairs its
// damaged backend from the other copies, through the leader.
func TestRepairProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, dir, log := t.Context(), &wiretap{fixedTIDs: true}, t.TempDir(), fixedLog(t)
	peers := &stubPeers{source: namedSource{log.(heal.Source)}}
	s := checkedFile(t, wire, dir, peers)
	streamLog(t, s, log)
	flipBit(t, dir+"/Data.fs", "new")
	flipBit(t, dir+"/blobs/"+blobdir.File("bushy", 2, 400), "a photo")

	// read returns a record and the blob.
	read := func(mode heal.Mode) (string, error) {
		ctx := heal.WithMode(ctx, mode)
		rev, err := s.LoadBefore(ctx, 300, 300)
		if err != nil {
			return "", err
		}
		blob, err := can[raidstorage.BlobLoader](t, s).OpenBlob(ctx, 2, 400)
		if err != nil {
			return "", err
		}
		defer blob.Close()
		data, err := io.ReadAll(blob)
		return string(rev.Data) + string(data), err
	}
	damaged, err := read(heal.Unchecked)
	testutil.Must(t, err)
	if _, err := read(heal.Strict); !errors.As(err, new(*raidstorage.CorruptError)) {
		t.Errorf("a strict read returned %v", err)
	}
	peers.unreachable.Store(true)
	if _, err := read(heal.Repairing); !errors.As(err, new(*raidstorage.UnavailableError)) {
		t.Errorf("a read without a reachable copy returned %v", err)
	}
	peers.unreachable.Store(false)
	var intact string
	eventually(t, "the repair", func() bool {
		intact, err = read(heal.Repairing)
		return err == nil
	})
	wire.decoded("leader got the data", damaged, intact)
	wire.decoded("leader got one of the outcomes", heal.Repaired, heal.Postponed, heal.Unrepairable, heal.Lost)
	eventually(t, "the reports of both repairs", func() bool { return peers.repairs.Load() == 2 })
	same(t, "the repaired backend", contents(t, s), contents(t, log))

	// The faults name local files, and how they are divided into reports depends on timing.
	unstable := regexp.MustCompile(`^peers report: (leader|host: report: with)|\.(Storage|Reason) = `)
	lines := only(`^(peers |load|read blob|leader got)| peers$`, slices.DeleteFunc(streamListing(t, wire), unstable.MatchString))
	keep(t, "repair-wire", append(lines, reportedFields(wire.listing(t))...))
}

// reportedFields returns the names of the fields of the reported faults.
func reportedFields(lines []string) (names []string) {
	for _, line := range only(`^peers report: host: report: with`, lines) {
		names = append(names, regexp.MustCompile(` = .*`).ReplaceAllString(line, " is set"))
	}
	return names
}

// checkedFile is like [remoteFile], for a backend in dir whose leader provides peers.
func checkedFile(t *testing.T, wire *wiretap, dir string, peers heal.Peers) raidstorage.Storage {
	t.Helper()
	s, err := remote.Dial(openargs.WithPeers(t.Context(), peers), export(t, wire, func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	}))
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// stubPeers provides one other copy, if source is set, and counts the repairs.
type stubPeers struct {
	source      heal.Source
	unreachable atomic.Bool
	repairs     atomic.Int32
	auxiliary   atomic.Bool // a file other than the log or a blob was reported
}

func (p *stubPeers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		if p.unreachable.Load() {
			yield(nil, errors.New("the host is down"))
		} else if p.source != nil {
			yield(p.source, nil)
		}
	}
}

func (p *stubPeers) Report(f heal.Fault) {
	if f.Outcome == heal.Repaired && f.Source == "b" {
		p.repairs.Add(1)
	}
	if f.Auxiliary {
		p.auxiliary.Store(true)
	}
}

// namedSource is the backend b.
type namedSource struct{ heal.Source }

func (namedSource) Name() string { return "b" }
