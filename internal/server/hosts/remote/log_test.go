package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// madeUpLog is a backend whose log is computed: transaction n has the objects 0 to records-1.
type madeUpLog struct {
	storage.Forwarder
	txns, records, size int
	blob                int // the size of each record's blob; 0 if there are none
	// fault, if not nil, precedes each record, and each header, for which it gets an oid of -1.
	fault func(ctx context.Context, tid storage.TID, oid int) error

	read, opened atomic.Int64 // records and blobs
}

func filled(size int, tid storage.TID, oid storage.OID) []byte {
	return bytes.Repeat([]byte{byte(tid) + 7*byte(oid)}, size)
}

func (l *madeUpLog) check(ctx context.Context, tid storage.TID, oid int) error {
	if l.fault == nil {
		return nil
	}
	return l.fault(ctx, tid, oid)
}

func (l *madeUpLog) OpenBlob(_ context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	l.opened.Add(1)
	return io.NopCloser(bytes.NewReader(filled(l.blob, tid, oid))), nil
}

func (l *madeUpLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		checksum.IsVerifying(ctx)
		for tid := max(from, 1); tid <= min(through, storage.TID(l.txns)); tid++ {
			if err := l.check(ctx, tid, -1); err != nil {
				yield(nil, err)
				return
			}
			if !yield(&storage.Transaction{Meta: storage.Meta{TID: tid}, Records: l.recordsOf(ctx, tid)}, nil) {
				return
			}
		}
	}
}

func (l *madeUpLog) recordsOf(ctx context.Context, tid storage.TID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for oid := range storage.OID(l.records) {
			l.read.Add(1)
			r := storage.Record{OID: oid, TID: tid, Data: filled(l.size, tid, oid)}
			if l.blob > 0 {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return l.OpenBlob(ctx, oid, tid) }
			}
			if err := l.check(ctx, tid, int(oid)); !yield(r, err) || err != nil {
				return
			}
		}
	}
}

// logHost is a host that exports a madeUpLog, and a leader's client of it.
type logHost struct {
	*client
	exporter        *Exporter
	requests, dials atomic.Int64 // the client's writes and connections
}

type countedConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countedConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

func dialLog(t *testing.T, log *madeUpLog) *logHost {
	t.Helper()
	log.Inner = memstorage.New("a")
	h := &logHost{exporter: NewExporter(func(context.Context) (storage.Storage, error) { return log, nil })}
	srv := NewServer(ServerConfig{Exporter: func(string) *Exporter { return h.exporter }, ZEO: zeoserver.Config{TempDir: t.TempDir()}})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(l) }()
	o := DialOptions{Address: l.Addr().String(), Member: "main/a", Host: "one", Term: 1, Silence: time.Minute, Confirm: func(context.Context) error { return nil }}
	o.Client.TempDir = t.TempDir()
	o.Client.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		h.dials.Add(1)
		nc, err := testutil.Dial(ctx, address)
		return countedConn{nc, &h.requests}, err
	}
	s, err := Dial(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), srv.Close(), <-served, h.exporter.Close()); err != nil {
			t.Error(err)
		}
	})
	h.client = s.(*client)
	h.requests.Store(0)
	return h
}

// checkRecords reads the records and blobs of txn, and compares them with the log.
func (l *madeUpLog) checkRecords(ctx context.Context, txn *storage.Transaction) error {
	oid := storage.OID(0)
	for r, err := range txn.Records {
		if err != nil {
			return err
		}
		if r.OID != oid || r.TID != txn.TID || !bytes.Equal(r.Data, filled(l.size, r.TID, oid)) || (r.OpenBlob != nil) != (l.blob > 0) {
			return fmt.Errorf("record %d of transaction %d is wrong", oid, txn.TID)
		}
		if oid++; r.OpenBlob == nil {
			continue
		}
		blob, err := r.OpenBlob(ctx)
		if err != nil {
			return err
		}
		data, err := io.ReadAll(blob)
		if err := errors.Join(err, blob.Close()); err != nil || !bytes.Equal(data, filled(l.blob, r.TID, r.OID)) {
			return fmt.Errorf("blob %d of transaction %d is wrong: %v", r.OID, txn.TID, err)
		}
	}
	if int(oid) != l.records {
		return fmt.Errorf("transaction %d has %d records, want %d", txn.TID, oid, l.records)
	}
	return nil
}

// checkAll reads the whole log from s, with the given number of passes over each transaction.
func (l *madeUpLog) checkAll(ctx context.Context, s storage.Storage, passes int) error {
	n := 0
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		for i := 0; i < passes && err == nil; i++ {
			err = l.checkRecords(ctx, txn)
		}
		if n++; err != nil {
			return err
		}
	}
	if n != l.txns {
		return fmt.Errorf("%d transactions, want %d", n, l.txns)
	}
	return nil
}

func TestHostReadsLittleThatTheCallerSkips(t *testing.T) {
	t.Parallel()
	const size = 1 << 10
	log := &madeUpLog{txns: 2, records: 1 << 20, size: size}
	h := dialLog(t, log)
	for range 20 {
		for range h.Iterate(t.Context(), 1, 2) {
			break
		}
	}
	if n := log.read.Swap(0); n > 20*(firstWindow/size+1) || h.dials.Load() != 2 {
		t.Errorf("callers that stop at once: %d records read, on %d connections", n, h.dials.Load())
	}
	if err := log.checkAll(t.Context(), h, 0); err != nil || log.read.Load() > 2*maxWindow/size {
		t.Errorf("a caller that reads no records: %d records read, %v", log.read.Load(), err)
	}
	log.read.Store(0)
	if err := log.checkAll(loadhint.HeadersOnly(t.Context()), h, 0); err != nil || log.read.Load() != 0 {
		t.Errorf("a caller that announces that: %d records read, %v", log.read.Load(), err)
	}

	log = &madeUpLog{txns: 1, records: 1000, size: 10, blob: 1 << 20}
	h = dialLog(t, log)
	for ctx, most := range map[context.Context]int64{t.Context(): (maxKeptBlobs + 2*maxWindow) >> 20, loadhint.IgnoreBlobs(t.Context()): 0} {
		for txn := range h.Iterate(ctx, 1, 1) {
			for range txn.Records {
			}
		}
		if n := log.opened.Swap(0); n > most {
			t.Errorf("a caller that opens no blobs: the host read %d, want at most %d", n, most)
		}
	}
}

func TestStreamedErrorsKeepTheirTypeAndPlace(t *testing.T) {
	t.Parallel()
	damage := &storage.CorruptError{Storage: "a", Offset: 4, OID: 1, TID: 2, Reason: "reason"}
	h := dialLog(t, &madeUpLog{txns: 9, records: 2, size: 1, fault: func(_ context.Context, tid storage.TID, oid int) error {
		return map[[2]int]error{{2, 1}: damage, {4, -1}: io.ErrUnexpectedEOF}[[2]int{int(tid), oid}]
	}})
	var got []any
	for txn, err := range h.Iterate(t.Context(), 1, 9) {
		if err != nil {
			got = append(got, err.Error(), storage.Classify(err))
			continue
		}
		for r, err := range txn.Records {
			if got = append(got, int(r.TID)); err != nil {
				got[len(got)-1] = err
			}
		}
	}
	if want := []any{1, 1, 2, damage, 3, 3, "unexpected EOF", storage.ClassFailure}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A stream that is cut must not look like the end of the log, or of a transaction.
func TestInterruptedStreamFails(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(*logHost){
		"a later term": func(h *logHost) { _, _ = h.exporter.Export(t.Context(), 2) },
		"closed":       func(h *logHost) { _ = h.Close() },
	} {
		for _, log := range []*madeUpLog{{txns: 1 << 20, records: 1, size: 100}, {txns: 1, records: 1 << 20, size: 100}} {
			h := dialLog(t, log)
			var failed error
			for txn, err := range h.Iterate(t.Context(), 1, storage.MaxTID) {
				if err == nil && txn.TID == 1 {
					interrupt(h)
				}
				if err == nil {
					err = log.checkRecords(t.Context(), txn)
				}
				if failed = err; err != nil {
					break
				}
			}
			if !errtype.Is[*storage.DeposedError](failed) && !errors.Is(failed, storage.ErrClosed) {
				t.Errorf("%s: %v", name, failed)
			}
		}
	}
}

// The host's heartbeats continue while its disk hangs.
func TestStreamFromAHungDiskTimesOut(t *testing.T) {
	t.Parallel()
	log := &madeUpLog{txns: 2, records: 1, size: 1, fault: func(ctx context.Context, tid storage.TID, _ int) error {
		if tid == 2 {
			<-ctx.Done()
		}
		return ctx.Err()
	}}
	h := dialLog(t, log)
	h.opts.Client.CallTimeout = heartbeatInterval * 3 / 2
	if err := log.checkAll(t.Context(), h, 1); !errtype.Is[*storage.LateError](err) {
		t.Errorf("got %v", err)
	}
}

func TestLogIsReadWithoutAStreamIfNecessary(t *testing.T) {
	t.Parallel()
	log := &madeUpLog{txns: 3, records: 2, size: 10}
	h := dialLog(t, log)
	verified := func() bool {
		ctx := checksum.Verifying(t.Context())
		if err := log.checkAll(ctx, h, 1); err != nil {
			t.Error(err)
		}
		return checksum.Honored(ctx)
	}
	if !verified() {
		t.Error("the host was not asked to verify checksums")
	}
	var stops []func()
	for range maxStreams {
		next, stop := iter.Pull2(h.Iterate(t.Context(), 1, 3))
		next()
		stops = append(stops, stop)
	}
	if verified() {
		t.Error("too many streams are open, but checksums count as verified")
	}
	for _, stop := range stops {
		stop()
	}
}

func TestHostGivesTheSameFingerprintInFewRequests(t *testing.T) {
	t.Parallel()
	log := &madeUpLog{txns: 2, records: 3000, size: 10}
	h := dialLog(t, log)
	want, err := compare.FingerprintAt(t.Context(), log, 1)
	if err != nil {
		t.Fatal(err)
	}
	const most = 20
	h.requests.Store(0)
	if got, err := h.FingerprintAt(t.Context(), 1); err != nil || !reflect.DeepEqual(got, want) || h.requests.Load() > most {
		t.Errorf("got %v, %v after %d requests, want %v after at most %d", got, err, h.requests.Load(), want, most)
	}
	if got, err := h.FingerprintAt(t.Context(), 3); got != nil || err != nil {
		t.Errorf("a missing transaction has the fingerprint %v, %v", got, err)
	}
}

// The host sends nothing else while it computes a fingerprint, which would otherwise time out.
func TestProgressOfAFingerprintReachesTheLeader(t *testing.T) {
	t.Parallel()
	var seen atomic.Bool
	h := dialLog(t, &madeUpLog{txns: 1, records: 1, size: 1, fault: func(ctx context.Context, _ storage.TID, _ int) error {
		testutil.Poll(ctx, 10*time.Millisecond, func() bool {
			deadline.Report(ctx)
			return seen.Load()
		})
		return ctx.Err()
	}})
	if f, err := h.FingerprintAt(deadline.Observe(t.Context(), func() { seen.Store(true) }), 1); f == nil {
		t.Error(err)
	}
}
