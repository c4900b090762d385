package remote_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// mirrorPeers stands for the peers of a leader's mirror. A nil source is unreachable.
type mirrorPeers struct {
	sources []heal.Source

	mu     sync.Mutex
	faults []heal.Fault
}

func (p *mirrorPeers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for _, s := range p.sources {
			var err error
			if s == nil {
				err = errors.New("the host is down")
			}
			if !yield(s, err) {
				return
			}
		}
	}
}

func (p *mirrorPeers) Report(f heal.Fault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = append(p.faults, f)
}

func (p *mirrorPeers) reported() []heal.Fault {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.faults)
}

// echo is a storage whose reads return its label and their mode, or err.
type echo struct {
	storage.Forwarder
	label            string
	err              error
	sumkeeper.Keeper // nil, for the methods that no test calls
	adoption         atomic.Pointer[sumkeeper.Verification]
	peers            heal.Peers // for CheckFiles
}

func newEcho(label string, err error) *echo {
	return &echo{Forwarder: storage.Forwarder{Inner: memstorage.New("echo")}, label: label, err: err}
}

func (e *echo) text(ctx context.Context) string { return fmt.Sprint(e.label, heal.ModeOf(ctx)) }

func (e *echo) LoadBefore(ctx context.Context, _ storage.OID, _ storage.TID) (storage.Revision, error) {
	return storage.Revision{Data: []byte(e.text(ctx)), Serial: 5}, e.err
}

func (e *echo) OpenBlob(ctx context.Context, _ storage.OID, _ storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader(e.text(ctx))), e.err
}

func (e *echo) Iterate(ctx context.Context, _, _ storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		yield(&storage.Transaction{Meta: storage.Meta{TID: 5}, Records: func(yield func(storage.Record, error) bool) {
			yield(storage.Record{OID: 1, TID: 5, Data: []byte(e.text(ctx))}, nil)
		}}, e.err)
	}
}

func (e *echo) Coverage(context.Context) (sumkeeper.Coverage, error) {
	return sumkeeper.Coverage{Bytes: 9, Covered: 7, UncomparedImport: true}, nil
}

func (e *echo) AdoptVerified(_ context.Context, a sumkeeper.Verification, cursor int64) (sumkeeper.Progress, error) {
	e.adoption.Store(&a)
	return sumkeeper.Progress{Cursor: cursor + 1, Bytes: 3, Done: true}, nil
}

func (e *echo) CheckFiles(ctx context.Context) error {
	e.peers.Report(heal.Fault{Path: e.text(ctx), Auxiliary: true})
	return nil
}

// readEcho returns the results of an iteration, and of a load and a download during it.
func readEcho(ctx context.Context, s heal.Source) string {
	var results []string
	add := func(data []byte, err error) {
		switch {
		case errtype.Is[*storage.CorruptError](err):
			data = []byte("corrupt")
		case errtype.Is[*storage.UnavailableError](err):
			data = []byte("unavailable")
		case err != nil:
			data = []byte(err.Error())
		}
		results = append(results, string(data))
	}
	for txn, err := range s.Iterate(ctx, 5, 5) {
		if err != nil {
			add(nil, err)
		} else {
			for r, err := range txn.Records {
				add(r.Data, err)
			}
		}
		rev, err := s.LoadBefore(ctx, 1, 6)
		add(rev.Data, err)
		if blob, err := s.OpenBlob(ctx, 1, 5); err != nil {
			add(nil, err)
		} else {
			add(io.ReadAll(blob))
			_ = blob.Close()
		}
	}
	return strings.Join(results, " ")
}

// readSources applies readEcho to each source, and sorts the results.
func readSources(ctx context.Context, peers heal.Peers) (results []string) {
	for source, err := range peers.Sources(ctx) {
		if err != nil {
			results = append(results, "unreachable")
		} else {
			results = append(results, readEcho(heal.WithMode(ctx, heal.Strict), source))
		}
	}
	slices.Sort(results)
	return results
}

func wantEqual[T any](t *testing.T, want, got T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// healingHost exports one backend.
type healingHost struct {
	backend storage.Storage
	opening func()     // may be nil
	peers   heal.Peers // that the backend was opened with
	lead    func(term uint64, peers heal.Peers) storage.Storage
}

// withEachLeader runs test with leaders on the backend's host, and with leaders on another.
func withEachLeader(t *testing.T, test func(*testing.T, *healingHost)) {
	t.Parallel()
	for _, place := range []string{"local", "remote"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			h := &healingHost{backend: newEcho("own", nil)}
			e := newExporter(t, func(ctx context.Context) (storage.Storage, error) {
				if h.peers = openargs.Of(ctx).Peers; h.opening != nil {
					h.opening()
				}
				return h.backend, nil
			})
			address := serve(t, nil, map[string]*remote.Exporter{"main/a": e})
			h.lead = func(term uint64, peers heal.Peers) (s storage.Storage) {
				var err error
				if ctx := openargs.WithPeers(t.Context(), peers); place == "local" {
					s, err = e.Export(ctx, term)
				} else {
					s, err = remote.Dial(ctx, dialOptions(t, address, term))
				}
				noError(t, err)
				t.Cleanup(func() { _ = s.Close() })
				return s
			}
			test(t, h)
		})
	}
}

func TestBackendReadsTheSourcesOfTheLatestLeader(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		h.opening = func() { wantEqual(t, []string{"a1 a1 a1"}, readSources(t.Context(), h.peers)) }
		h.lead(1, &mirrorPeers{sources: []heal.Source{newEcho("a", nil)}})
		h.lead(2, &mirrorPeers{sources: []heal.Source{newEcho("", &storage.CorruptError{}), nil, newEcho("b", nil)}})
		var repairs sync.WaitGroup
		for range 8 {
			repairs.Go(func() {
				wantEqual(t, []string{"b1 b1 b1", "corrupt corrupt corrupt", "unreachable"}, readSources(t.Context(), h.peers))
			})
		}
		repairs.Wait()
	})
}

// Without rule H27: an empty sequence means that no copy is intact, and the backend serves its damage.
func TestWithoutALeaderTheOtherCopiesAreUnreachable(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		noError(t, h.lead(1, &mirrorPeers{}).Close())
		wantEqual(t, []string{"unreachable"}, readSources(ctx, h.peers))
		h.lead(2, nil)
		wantEqual(t, []string{"unreachable"}, readSources(ctx, h.peers))
		h.lead(3, &mirrorPeers{})
		wantEqual(t, nil, readSources(t.Context(), h.peers))
	})
}

func TestFaultsWaitForTheNextLeader(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		noError(t, h.lead(1, &mirrorPeers{}).Close())
		var want []heal.Fault
		for offset := range int64(1100) {
			f := heal.Fault{Path: "/srv/Data.fs", Offset: offset, Outcome: heal.Postponed}
			h.peers.Report(f)
			h.peers.Report(f)
			want = append(want, f)
		}
		lost := heal.Fault{Path: "/srv/1.blob", Length: 2, Blob: true, OID: 1, TID: 1 << 60, ReadError: true, Outcome: heal.Lost}
		h.peers.Report(lost)
		want = append(want[:1024], lost) // the queue is bounded

		next := &mirrorPeers{}
		h.lead(2, next)
		testutil.Eventually(t, time.Minute, time.Millisecond, "the faults", func() bool { return len(next.reported()) >= len(want) })
		wantEqual(t, want, next.reported())
	})
}

func TestFaultsArriveBeforeAnIterationEnds(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		peers := &mirrorPeers{}
		s := h.lead(1, peers)
		for i := range 20 {
			h.peers.Report(heal.Fault{Outcome: heal.Repaired})
			mustLog(t, s)
			wantEqual(t, i+1, len(peers.reported()))
		}
	})
}

func TestTheModeOfAReadReachesTheBackend(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		s := h.lead(1, &mirrorPeers{}).(heal.Source)
		for mode, want := range map[heal.Mode]string{heal.Repairing: "own0 own0 own0", heal.Strict: "own1 own1 own1", heal.Unchecked: "own2 own2 own2"} {
			wantEqual(t, want, readEcho(heal.WithMode(t.Context(), mode), s))
		}
		// A leader of version 0.6 must see damage in the log, but its clients must not.
		wantEqual(t, "own2 own0 own0", readEcho(t.Context(), h.lead(2, nil).(heal.Source)))
	})
}

type loadResult chan error

func (r loadResult) Loaded(_ storage.Revision, err error) { r <- err }
func (r loadResult) Flush()                               {}

func TestAPostponedReadIsNoFailureOfTheBackend(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		h.backend = newEcho("", &storage.UnavailableError{Err: errors.New("another copy is unreachable")})
		s := h.lead(1, &mirrorPeers{})
		wantEqual(t, "unavailable unavailable unavailable", readEcho(t.Context(), s.(heal.Source)))
		if starter, ok := s.(storage.LoadStarter); ok {
			result := make(loadResult, 1)
			sender, started := starter.StartLoad(1, 6, result)
			if !started {
				t.Fatal("the load has not started")
			}
			sender.SendLoads()
			wantEqual(t, storage.ClassRefusal, storage.Classify(<-result))
		}
	})
}

func TestLeaderKeepsTheSumsOfABackend(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		keeper := native.Of(h.lead(1, &mirrorPeers{})).Sums
		coverage, err := keeper.Coverage(t.Context())
		noError(t, err)
		wantEqual(t, sumkeeper.Coverage{Bytes: 9, Covered: 7, UncomparedImport: true}, coverage)
		adoption := sumkeeper.Verification{Through: 1<<60 + 1, Agreed: true, Blobs: true, Except: []uint64{4, 1 << 60}}
		adopted, err := keeper.AdoptVerified(t.Context(), adoption, 6)
		noError(t, err)
		wantEqual(t, sumkeeper.Progress{Cursor: 7, Bytes: 3, Done: true}, adopted)
		wantEqual(t, &adoption, h.backend.(*echo).adoption.Load())

		h.lead(2, nil)
		if _, err := keeper.AdoptVerified(t.Context(), adoption, 6); err == nil {
			t.Error("a fenced leader has adopted data")
		}
	})
}

func TestLeaderHasTheFaultsOfAuxiliaryFilesWhenTheirCheckReturns(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		peers := &mirrorPeers{}
		h.opening = func() { h.backend.(*echo).peers = h.peers }
		noError(t, native.Of(h.lead(1, peers)).Sums.CheckFiles(heal.WithMode(t.Context(), heal.Reporting)))
		wantEqual(t, []heal.Fault{{Path: fmt.Sprint("own", heal.Reporting), Auxiliary: true}}, peers.reported())
	})
}

// Otherwise it could neither supply its intact data nor be resynced.
func TestBackendWithADamagedLastTransactionCanBeOpened(t *testing.T) {
	withEachLeader(t, func(t *testing.T, h *healingHost) {
		backend := newEcho("", &storage.CorruptError{})
		last := storeObjects(t, backend.Inner, 1, 1)
		h.backend = backend
		s := h.lead(1, &mirrorPeers{})
		wantLastTID(t, s, last)
		wantEqual(t, "corrupt corrupt corrupt", readEcho(t.Context(), s.(heal.Source)))
	})
}
