package lineartest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// Histories are short, because the cost of a check is exponential in the number of calls whose
// outcome is unknown.
const (
	storeClients   = 4
	stepsPerClient = 15
	lostReplyOdds  = 12 // one reply in so many is discarded
)

// maxExtraHistories bounds the histories that Check records in search of a rare kind of call.
const maxExtraHistories = 200

// Op is a call in a history. Call and Return are logical times.
type Op struct {
	Client       int
	Input        Input
	Output       Output
	Call, Return int64
}

// History is a list of concurrent calls.
type History []Op

// String lists the calls, one per line.
func (h History) String() string {
	var b strings.Builder
	for _, op := range h {
		fmt.Fprintf(&b, "%+v\n", op)
	}
	return b.String()
}

// Check records histories with consecutive seeds, and fails the test if one is not linearizable.
// It records more than the usual number if an important kind of call has not occurred yet.
// RAIDSTORAGE_LINEARIZABILITY replaces the usual number.
func Check(t *testing.T, usual uint64, linearizable func(History) bool, record func(seed uint64) History) {
	t.Helper()
	count, first := seeded.Histories(t, "RAIDSTORAGE_LINEARIZABILITY", usual)
	seen := make(map[string]bool)
	for n := uint64(0); n < count || len(missing(seen)) > 0; n++ {
		if n == count+maxExtraHistories {
			t.Fatalf("%d histories lack %q", n, missing(seen))
		}
		h := record(first + n)
		if !linearizable(h) {
			t.Fatalf("the history of seed %d is not linearizable:\n%v", first+n, h)
		}
		for _, op := range h {
			seen[fmt.Sprint(op.Input.Method, " ", op.Output.Outcome)] = true
		}
	}
}

// missing returns the important kinds of calls that have not been seen.
func missing(seen map[string]bool) []string {
	want := []string{"Load ok", "CompareAndSet ok", "CompareAndSet rejected", "CompareAndSet unknown", "Reserve ok", "Reserve unknown"}
	if seen["Take ok"] {
		want = append(want, "Take rejected", "Take unknown", "Free ok", "Resign ok", "Renew ok", "Confirm fenced", "Load fenced")
	}
	return slices.DeleteFunc(want, func(kind string) bool { return seen[kind] })
}

// RecordStore returns the history of concurrent random calls to an empty membership store.
func RecordStore(ctx context.Context, seed uint64, store raidstorage.Register) History {
	return record(seed, storeClients, func(c *client) { c.useStore(ctx, 0, store) })
}

// RecordLock returns the history of concurrent random calls to a new leader lock and to the
// membership stores of its terms. Each handle on the lock is used by one client.
func RecordLock(ctx context.Context, seed uint64, handles []cluster.Election) History {
	return record(seed, len(handles), func(c *client) { c.useLock(ctx, handles[c.id]) })
}

// recorder is the state that the clients of a history share.
type recorder struct {
	clock atomic.Int64

	mu      sync.Mutex // guards the fields below
	history History
	terms   []cluster.Term // shared, so that the calls of one term are concurrent too
	crashed []string       // hosts that never learned whether they acquired the lock
}

// client makes one call at a time.
type client struct {
	*recorder
	id     int
	random *rand.Rand
	epoch  uint64 // the last epoch that the client has seen
	term   uint64 // the last term that the client has seen
}

func record(seed uint64, clients int, step func(*client)) History {
	var r recorder
	var group sync.WaitGroup
	start := make(chan struct{})
	for id := range clients {
		c := &client{recorder: &r, id: id, random: rand.New(rand.NewPCG(seed, uint64(id)))}
		group.Go(func() {
			<-start
			for range stepsPerClient {
				step(c)
			}
		})
	}
	close(start)
	group.Wait()
	return r.history
}

// call makes a call, records it, and returns what the client has learned.
func (c *client) call(in Input, do func() (Output, error)) Output {
	op := Op{Client: c.id, Input: in, Call: c.clock.Add(1)}
	runtime.Gosched() // lets calls overlap even if they never block
	out, err := do()
	runtime.Gosched()
	op.Return = c.clock.Add(1)
	out.Outcome = classify(err)
	if c.random.IntN(lostReplyOdds) == 0 {
		out.Outcome = Unknown
	}
	if out.Outcome != OK {
		out = Output{Outcome: out.Outcome}
	}
	op.Output = out

	c.mu.Lock()
	defer c.mu.Unlock()
	writes := slices.Contains([]Method{Take, Free, Resign, CompareAndSet, Reserve}, in.Method)
	switch {
	case out.Outcome == Unknown && !writes:
		return out // a read without a result constrains nothing
	case out.Outcome == Unknown:
		op.Return = math.MaxInt64
	case out.Outcome == Fenced && writes:
		// An implementation that retries may have applied the write before the term ended.
		attempt := op
		attempt.Output = Output{Outcome: Unknown}
		c.history = append(c.history, attempt)
		op.Input = Input{Method: Confirm, Term: in.Term}
	}
	c.history = append(c.history, op)
	return out
}

func classify(err error) Outcome {
	switch {
	case err == nil:
		return OK
	case errors.As(err, new(*storage.DeposedError)):
		return Fenced
	case errors.As(err, new(*raidstorage.EpochError)), errors.As(err, new(*cluster.TakenError)):
		return Rejected
	}
	return Unknown
}

// uniqueName returns a name that no other call of the history uses.
func (c *client) uniqueName() string { return fmt.Sprint("n", c.clock.Add(1)) }

// useStore makes a random call to the membership store of a term.
func (c *client) useStore(ctx context.Context, term uint64, store raidstorage.Register) {
	switch c.random.IntN(5) {
	case 0, 1:
		out := c.call(Input{Method: Load, Term: term}, func() (Output, error) {
			m, err := store.Load(ctx)
			return Output{Record: Record{m.Epoch, m.Reason}}, err
		})
		c.epoch = max(c.epoch, out.Record.Epoch)
	case 2, 3:
		next := Record{c.epoch + 1, c.uniqueName()}
		out := c.call(Input{Method: CompareAndSet, Term: term, Record: next}, func() (Output, error) {
			return Output{}, store.CompareAndSet(ctx, raidstorage.Membership{Epoch: next.Epoch, Reason: next.ID})
		})
		if out.Outcome == OK {
			c.epoch = next.Epoch
		}
	default:
		in := Input{Method: Reserve, Term: term, Floor: c.marks(40), Step: c.marks(10)}
		c.call(in, func() (Output, error) {
			from, err := store.Reserve(ctx, in.Floor, in.Step)
			return Output{From: from}, err
		})
	}
}

func (c *client) marks(limit uint64) raidstorage.Marks {
	return raidstorage.Marks{TID: storage.TID(1 + c.random.Uint64N(limit)), OID: storage.OID(1 + c.random.Uint64N(limit))}
}

// useLock makes a random call to the lock, or to one of its last two terms.
func (c *client) useLock(ctx context.Context, lock cluster.Election) {
	c.mu.Lock()
	terms := c.terms
	c.mu.Unlock()
	choice, stale := c.random.IntN(16), c.random.IntN(4)/3
	switch {
	case choice == 0:
		c.observe(ctx, lock, Last, lock.Last)
		return
	case choice <= 2:
		c.observe(ctx, lock, Leader, lock.Leader)
		return
	case choice <= 5 || len(terms) == 0:
		c.take(ctx, lock)
		return
	}
	term := terms[max(0, len(terms)-1-stale)]
	call := func(method Method, do func(context.Context) error) {
		c.call(Input{Method: method, Term: term.Number()}, func() (Output, error) { return Output{}, do(ctx) })
	}
	switch choice {
	case 6, 7:
		call(Resign, term.Resign)
	case 8:
		call(Confirm, term.Confirm)
	case 9:
		call(Renew, func(ctx context.Context) error { _, err := term.Renew(ctx); return err })
	default:
		c.useStore(ctx, term.Number(), term.Register("main"))
	}
}

// observe reads the leader, and releases the lock if that host has crashed, as its watchdog would.
func (c *client) observe(ctx context.Context, lock cluster.Election, method Method, read func(context.Context) (cluster.Leader, error)) {
	out := c.call(Input{Method: method}, func() (Output, error) {
		l, err := read(ctx)
		return Output{Term: l.Term, Host: l.Name}, err
	})
	c.term = max(c.term, out.Term)
	c.mu.Lock()
	crashed := slices.Contains(c.crashed, out.Host)
	c.mu.Unlock()
	if crashed {
		c.call(Input{Method: Free, Host: out.Host}, func() (Output, error) {
			return Output{}, lock.Free(ctx, cluster.Host{Name: out.Host})
		})
	}
}

// take tries to acquire the lock as a new host.
func (c *client) take(ctx context.Context, lock cluster.Election) {
	in := Input{Method: Take, Host: c.uniqueName(), Term: cluster.AnyTerm}
	if c.random.IntN(3) == 0 {
		in.Term = c.term
	}
	var term cluster.Term
	out := c.call(in, func() (out Output, err error) {
		if term, err = lock.Take(ctx, cluster.Host{Name: in.Host}, in.Term); err == nil {
			out.Term = term.Number()
		}
		return out, err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	switch out.Outcome {
	case OK:
		c.terms, c.term = append(c.terms, term), out.Term
	case Unknown:
		c.crashed = append(c.crashed, in.Host)
	}
}
