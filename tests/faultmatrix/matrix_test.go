package faultmatrix

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storagetest"
)

// layouts returns the mirrors on which op runs. The mirror reads this module's own storages in the caller's
// goroutine, and any other in one that it can abandon.
func layouts(op operation) []layout {
	switch {
	case op.files && op.damaged == "": // a third file would only take longer
		return []layout{{"two wrapped", 2, false}}
	case op.files:
		return []layout{{"three wrapped", 3, false}}
	}
	return []layout{{"three wrapped", 3, false}, {"two prompt", 2, true}}
}

// panics is a further kind of fault.
const panics storagetest.Kind = -1

// kinds returns the kinds of fault that the call can have in a layout.
func kinds(l layout, call storagetest.Call) (all []storagetest.Kind) {
	for kind := storagetest.Kind(0); !strings.HasPrefix(kind.String(), "kind "); kind++ {
		switch kind {
		case storagetest.Observe: // no fault
		case storagetest.Corrupt: // only the tids of a commit can be checked without a checksum
			if call == storagetest.CallFinish {
				all = append(all, kind)
			}
		case storagetest.HangHard:
			if !l.prompt {
				all = append(all, kind)
			}
		default:
			all = append(all, kind)
		}
	}
	if inMirrorsGoroutine := call != callStartLoad; !l.prompt && inMirrorsGoroutine {
		all = append(all, panics)
	}
	return all
}

// row is one fault during an operation.
type row struct {
	layout  layout
	backend int
	call    storagetest.Call
	after   int
	kind    storagetest.Kind
}

func (r row) fault() storagetest.Fault {
	fault := storagetest.Fault{Call: r.call, Kind: r.kind, After: r.after}
	if r.kind == panics {
		fault.Kind, fault.Hook = storagetest.Observe, func() { panic("a bug in the backend") }
	}
	return fault
}

// The distance between the rows of a sample has no factor in common with the number of kinds of fault.
const (
	plainStride = 61
	longStride  = 13
)

// isBasic reports whether r is a row that the long sample always has. Together they notice any missing timeout.
func (r row) isBasic() bool {
	if r.layout.backends == 2 {
		return r.kind == storagetest.Hang && r.after == 0
	}
	return r.kind == storagetest.Hang && r.backend == 0
}

// outcome is what an operation does without a fault.
type outcome struct {
	result, state string
	took          time.Duration
	names         []string                   // of the backends
	calls         []map[storagetest.Call]int // by backend
}

func (s *site) run(op operation) (result string, took time.Duration, err error) {
	start := time.Now()
	result, err = op.run(s)
	for i := 0; op.repeats && i < 2 && err == nil; i++ {
		synctest.Wait() // a backend that can rejoin has done so
		var again string
		again, err = op.run(s)
		result += again
	}
	return result, time.Since(start), err
}

// rehearse runs op without a fault.
func rehearse(t *testing.T, l layout, op operation) (want outcome) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, l, op)
		for _, d := range s.disks {
			d.countCalls()
		}
		var err error
		if want.result, want.took, err = s.run(op); err != nil {
			t.Fatalf("without a fault: %v", err)
		}
		synctest.Wait()
		for _, d := range s.disks {
			want.names, want.calls = append(want.names, d.name), append(want.calls, d.countCalls())
		}
		want.state = s.state(op)
	})
	return want
}

// rows returns a row for each fault that can hit the calls of want.
func rows(l layout, want outcome) (all []row) {
	for backend, calls := range want.calls {
		for _, call := range slices.Sorted(maps.Keys(calls)) {
			for _, after := range slices.Compact([]int{0, calls[call] / 2}) {
				for _, kind := range kinds(l, call) {
					all = append(all, row{l, backend, call, after, kind})
				}
			}
		}
	}
	return all
}

// slack is the time for backoffs, and for noticing that a call ignores its context.
const slack = timeout / 5

// ownTimeouts is for how many timeouts an operation waits for the backend that it concerns; see docs/reference/guarantees.md.
const ownTimeouts = 4

// check runs op with the fault of r, and reports whether the fault has hit a call.
func check(t *testing.T, op operation, r row, want outcome) (fired bool) {
	s := newSite(t, r.layout, op)
	broken := s.disks[r.backend]
	broken.inject(r.fault())
	concerned := op.about != nil && op.about(broken.name)
	timeouts := max(op.timeouts, 1)
	if concerned {
		timeouts = max(timeouts, ownTimeouts)
	}
	// A backend's own resync makes neither call, so it rejoins once before its backoff begins.
	if r.call == callStartLoad || r.call == callBlobStamp && op.files {
		timeouts++
	}
	limit := want.took + time.Duration(timeouts)*(timeout+slack)
	rescue := time.AfterFunc(10*limit, s.heal) // fail the row instead of the run
	result, took, err := s.run(op)
	rescue.Stop()
	synctest.Wait()
	fired = broken.fired()
	expected := err != nil && (concerned || op.decides && r.kind == storagetest.LoseReply)
	switch {
	case expected:
	case err != nil:
		t.Errorf("the caller got the error: %v", err)
	case result != want.result:
		t.Errorf("the caller got\n%s\nwant\n%s", result, want.result)
	}
	if took > limit {
		t.Errorf("the caller waited %v, want at most %v", took, limit)
	}
	if s.m == nil {
		return fired
	}
	for _, b := range s.m.Status().Backends {
		if healthy := b.Name != broken.name && b.Name != "extra" && b.Name != op.damaged; healthy && b.Counters.Faults > 0 {
			t.Errorf("the healthy backend %s was faulted: %s", b.Name, b.Reason)
		}
	}
	if r.call == storagetest.CallCheck && fired && op.idles {
		s.wantNoticed(broken.name)
	}
	s.heal()
	s.awaitRecovery(broken.name)
	if state := s.state(op); state != want.state && err == nil {
		t.Errorf("afterwards the database is\n%s\nwant\n%s", state, want.state)
	}
	return fired
}

// wantNoticed checks that a health check faults a backend, which no caller would notice in time.
func (s *site) wantNoticed(name string) {
	<-time.After(timeout + slack)
	for _, b := range s.m.Status().Backends {
		if b.Name == name && b.Counters.Faults == 0 {
			s.t.Errorf("%s fails its health checks, and is not faulted", name)
		}
	}
}

// awaitRecovery waits until a backend that has failed is back, which needs no operator.
func (s *site) awaitRecovery(name string) {
	for _, b := range s.m.Status().Backends {
		failed := b.State == raidstorage.StateFailed || b.State == raidstorage.StateSuspect || b.State == raidstorage.StateRecovering
		if b.Name == name && name != "extra" && failed {
			s.m.Retry(name)
			if err := s.m.WaitForBackend(s.ctx, name, raidstorage.StateInSync); err != nil && err != raidstorage.ErrClosed {
				s.t.Errorf("%s is not back after its fault has ended: %v", name, err)
			}
		}
	}
}

// Without rule D6: B1 hangs when it is asked for a blob, on a path that has no timeout of its own. Transact waits for
// as long as its caller does, although B2 is in sync and is a quorum.
func TestOneFailingBackendNeverReachesTheCaller(t *testing.T) {
	stride := int(max(1, seeded.Number(t, "RAIDSTORAGE_MATRIX_STRIDE", seeded.Size(plainStride, longStride))))
	var total, ran, fired atomic.Int64
	t.Cleanup(func() {
		t.Logf("%d of %d rows ran, and the fault hit a call in %d", ran.Load(), total.Load(), fired.Load())
		if fired.Load() < ran.Load()*9/10 { // the calls of a background task can depend on its timing
			t.Errorf("the fault hit a call in only %d of %d rows", fired.Load(), ran.Load())
		}
	})
	for _, op := range operations() {
		t.Run(op.name, func(t *testing.T) {
			t.Parallel()
			for _, l := range layouts(op) {
				want := rehearse(t, l, op)
				for i, r := range rows(l, want) {
					if total.Add(1); i%stride != 0 && !(stride <= longStride && r.isBasic()) {
						continue
					}
					kind := strings.Replace(r.kind.String(), panics.String(), "panic", 1)
					t.Run(fmt.Sprintf("%s,%s,%s,%d,%s", l.name, want.names[r.backend], r.call, r.after+1, kind), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) {
							if ran.Add(1); check(t, op, r, want) {
								fired.Add(1)
							}
						})
					})
				}
			}
		})
	}
}
