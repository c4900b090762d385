package compat

//lint:file-ignore SA1019 This file is also compiled in earlier releases.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// TestClusterProtocol has a leader make every call to a backend on another host. The listing
// holds the bytes that each side sent and the values that the other side decoded from them.
// While both stay the same, either side can be replaced by a released version.
func TestClusterProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire := t.Context(), &wiretap{}
	stub := &stubBackend{wire: wire, fail: make(chan error, 1)}
	opts := serveBackend(t, stub)
	s, err := remote.Dial(ctx, opts)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	// got records the results of a call, the last of which is its error.
	got := func(call string) func(...any) {
		return func(results ...any) {
			t.Helper()
			if err := results[len(results)-1]; err != nil {
				t.Fatalf("%s: %v", call, err)
			}
			wire.decoded("leader got "+call, results[:len(results)-1]...)
		}
	}

	// The first transaction is from Python 2, which the protocol reports separately.
	txn, err := s.Begin(ctx, raidstorage.Meta{TID: 7, Python2: true})
	got("Begin")(err)
	got("Store")(txn.Store(ctx, 500, 0, []byte("\x80\x01cx\nY\n.N.")))
	_, err = txn.Vote(ctx)
	got("Vote")(err)
	got("Finish")(txn.Finish(ctx))
	fill(t, s, func() {})
	contents(t, s)
	_, err = s.LoadBefore(ctx, 1, raidstorage.MaxTID)
	got("LoadBefore")(err)

	decide := func(context.Context) error { return nil }
	pack := raidstorage.PackOptions{Through: 5, GC: true, Decided: true, Garbage: []raidstorage.OID{3, 300, 70000}}
	got("FindGarbage")(can[storage.GarbageFinder](t, s).FindGarbage(ctx, 5, decide))
	got("FindKept")(can[storage.KeptFinder](t, s).FindKept(ctx, 5, decide))
	got("EstimatePack")(can[raidstorage.PackEstimator](t, s).EstimatePack(ctx, pack))
	got("Pack")(can[raidstorage.Packer](t, s).Pack(ctx, pack))
	staged, err := can[storage.StagedPacker](t, s).StagePack(ctx, pack)
	got("StagePack")(err)
	got("Relinked")(staged.Relinked(ctx, 6, decide))
	got("CatchUp")(staged.CatchUp(ctx))
	got("Switch")(staged.Switch(ctx))
	got("End")(staged.End(ctx))

	mender := can[storage.Mender](t, s)
	got("MendRecord")(mender.MendRecord(ctx, 1, 5, []byte("bad!"), []byte("good")))
	got("BlobStamp")(mender.BlobStamp(ctx, 2, 5))
	got("Prove")(s.(storage.Prover).Prove(ctx, 5, &raidstorage.Record{OID: 1, Data: []byte("good")}))
	blob, err := mender.StageBlob(ctx, 2, 5, raidstorage.BlobSum{Size: 4, SHA256: [32]byte{1, 2, 3}}, strings.NewReader("blob"))
	got("StageBlob")(err)
	got("Place")(blob.Place(ctx, "stamp"))
	blob.Discard()
	reserved, err := can[storage.Reserver](t, s).Reserve(ctx, s, []storage.Plan{{OID: 3, Serial: 5}, {OID: 300, Serial: 6, Check: true}}, 1000)
	got("Reserve")(reserved.Rejected, err)
	reserved.Release()
	eventually(t, "the release", stub.released.Load)

	// A long call sends heartbeats, and can be cancelled.
	long, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		wire.await(ctx, `{"say":"wait"}`)
	}()
	if _, err := mender.BlobStamp(long, blockingOID, 5); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled call returned %v", err)
	}

	// These errors are identified on the wire by the names that their Go types had at release.
	for _, sent := range []error{
		&raidstorage.DeposedError{Term: 57, Newest: 58},
		&raidstorage.TIDOrderError{TID: 7, Last: 8},
		&raidstorage.BusyError{Op: "op", Holder: "pack", Reason: "reason", Since: time.Unix(1e9, 0).UTC()},
		&raidstorage.InvalidError{Op: "op", Reason: "reason"},
		&raidstorage.CorruptError{Storage: "a", Offset: 4, OID: 1, TID: 5, Reason: "reason"},
		&raidstorage.ReadOnlyError{Storage: "a", Reason: "reason"},
		&raidstorage.UnsupportedError{Storage: "a", Capability: "capability"},
		&raidstorage.NotFoundError{OID: 1, Serial: 5, Later: true},
	} {
		stub.fail <- sent
		if _, err := mender.BlobStamp(ctx, failingOID, 5); !reflect.DeepEqual(err, sent) {
			t.Errorf("the host sent %#v, the leader got %#v", sent, err)
		}
	}
	got("TruncateAfter")(can[storage.Truncater](t, s).TruncateAfter(ctx, 5, 7))

	// The log is read through the ZEO protocol if no stream can be opened.
	var dialed atomic.Bool
	single := opts
	single.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, errors.New("too many connections")
		}
		return wire.dial(ctx, network, address)
	}
	streamed := len(contents(t, s))
	testutil.Must(t, s.Close())
	s, err = remote.Dial(ctx, single)
	testutil.Must(t, err)
	defer s.Close()
	if n := len(contents(t, s)); n != streamed {
		t.Errorf("the log has %d entries without a stream, and %d with one", n, streamed)
	}
	for _, err := range s.Iterate(loadhint.HeadersOnly(ctx), 0, raidstorage.MaxTID) {
		testutil.Must(t, err)
	}

	stale, unknown := opts, opts
	stale.Term, unknown.Member = 56, "main/no such"
	if _, err := remote.Dial(ctx, stale); !reflect.DeepEqual(err, &raidstorage.DeposedError{Term: 56, Newest: 57}) {
		t.Errorf("a leader of an older term got %v", err)
	}
	if _, err := remote.Dial(ctx, unknown); err == nil {
		t.Error("an unknown backend was opened")
	}
	keep(t, "wire", wire.listing(t))
}

func can[C any](t *testing.T, s raidstorage.Storage) C {
	t.Helper()
	c, err := raidstorage.Can[C](s)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// serveBackend exports stub as main/a until the test ends, and returns how to connect to it.
func serveBackend(t *testing.T, stub *stubBackend) remote.DialOptions {
	t.Helper()
	dir := t.TempDir()
	return export(t, stub.wire, func(ctx context.Context) (_ raidstorage.Storage, err error) {
		// A slow open sends heartbeats: first without progress, then with it.
		stub.wire.await(ctx, "stuck\n")
		raidstorage.StillOpening(ctx)
		stub.wire.await(ctx, "wait\n")
		stub.Storage, err = filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
		return stub, err
	})
}

// export is like [serveBackend], for the backend that open returns.
func export(t *testing.T, wire *wiretap, open func(context.Context) (raidstorage.Storage, error)) remote.DialOptions {
	t.Helper()
	exporter := remote.NewExporter(open)
	port := remote.NewServer(remote.ServerConfig{Exporter: func(name string) *remote.Exporter {
		return map[string]*remote.Exporter{"main/a": exporter}[name]
	}})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- port.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(port.Close(), <-served, exporter.Close()); err != nil {
			t.Error(err)
		}
	})
	opts := remote.DialOptions{
		Address: l.Addr().String(), Member: "main/a", Host: "one", Term: 57, Silence: time.Minute,
		Confirm: func(context.Context) error { return nil },
	}
	opts.Client.Dial = wire.dial
	return opts
}

// stubBackend is a file storage whose maintenance calls record their arguments and return
// fixed results, so that the listing depends on the protocol alone. It is also its own staged
// pack and staged blob.
type stubBackend struct {
	*filestorage.Storage
	wire *wiretap
	fail chan error // the next error for failingOID

	released atomic.Bool // the reservation has been released
}

// Objects for which BlobStamp does not return a stamp.
const (
	blockingOID = 98
	failingOID  = 99
)

func (s *stubBackend) got(call string, args ...any) error {
	s.wire.decoded("backend got "+call, args...)
	return nil
}

func (s *stubBackend) gotPack(call string, o raidstorage.PackOptions) error {
	if !o.Decided { // from fill, with a tid that differs from run to run
		return nil
	}
	return s.got(call, o.Through, o.GC, o.Garbage)
}

func (s *stubBackend) TruncateAfter(_ context.Context, tid, last raidstorage.TID) error {
	return s.got("TruncateAfter", tid, last)
}

func (s *stubBackend) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return []raidstorage.OID{3, 300}, errors.Join(s.got("FindGarbage", through), decide(ctx))
}

func (s *stubBackend) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	return []raidstorage.OID{3, 300}, []raidstorage.OID{4}, errors.Join(s.got("FindKept", through), decide(ctx))
}

func (s *stubBackend) EstimatePack(_ context.Context, o raidstorage.PackOptions) (raidstorage.PackEstimate, error) {
	return raidstorage.PackEstimate{
		Through: 5, Objects: 1, ObjectBytes: 2, Revisions: 3, RevisionBytes: 4, Bytes: 6,
		Classes: []raidstorage.PackClass{{Class: "x.Y", Objects: 1, Revisions: 3, Bytes: 6}},
	}, s.gotPack("EstimatePack", o)
}

func (s *stubBackend) Pack(_ context.Context, o raidstorage.PackOptions) error {
	return s.gotPack("Pack", o)
}

func (s *stubBackend) StagePack(_ context.Context, o raidstorage.PackOptions) (storage.StagedPack, error) {
	return s, s.gotPack("StagePack", o)
}

func (s *stubBackend) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return []raidstorage.OID{300}, errors.Join(s.got("Relinked", after), decide(ctx))
}

func (s *stubBackend) CatchUp(context.Context) error { return s.got("CatchUp") }
func (s *stubBackend) Switch(context.Context) error  { return s.got("Switch") }
func (s *stubBackend) End(context.Context) error     { return s.got("End") }

func (s *stubBackend) MendRecord(_ context.Context, oid raidstorage.OID, tid raidstorage.TID, damaged, good []byte) (string, error) {
	return "kept record", s.got("MendRecord", oid, tid, string(damaged), string(good))
}

func (s *stubBackend) BlobStamp(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (string, error) {
	switch oid {
	case blockingOID:
		<-ctx.Done()
		return "", ctx.Err()
	case failingOID:
		return "", <-s.fail
	}
	return "stamp", s.got("BlobStamp", oid, tid)
}

func (s *stubBackend) Prove(_ context.Context, tid raidstorage.TID, with *raidstorage.Record) (storage.Proof, error) {
	return raidstorage.ProofWrong, s.got("Prove", tid, with.OID, string(with.Data))
}

func (s *stubBackend) StageBlob(_ context.Context, oid raidstorage.OID, tid raidstorage.TID, good raidstorage.BlobSum, blob io.Reader) (storage.BlobMend, error) {
	data, err := io.ReadAll(blob)
	return s, errors.Join(err, s.got("StageBlob", oid, tid, good.Size, fmt.Sprintf("%x", good.SHA256), string(data)))
}

func (s *stubBackend) Place(_ context.Context, damaged string) (string, error) {
	return "kept blob", s.got("Place", damaged)
}

func (s *stubBackend) Discard() {}

func (s *stubBackend) Reserve(_ context.Context, _ raidstorage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	return storage.Reservation{Rejected: []raidstorage.OID{300}, Release: func() { s.released.Store(true) }}, s.got("Reserve", plans, size)
}
