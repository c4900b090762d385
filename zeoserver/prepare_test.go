package zeoserver_test

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// inMemory returns a mirror of two databases in memory.
func inMemory(t *testing.T) *raidstorage.Mirror {
	t.Helper()
	cfg := mirrorfixture.NewWorld(t, 2).Config
	for i := range cfg.Backends {
		db := memstorage.New(cfg.Backends[i].Name)
		cfg.Backends[i].Open = func(context.Context) (storage.Storage, error) { return db.Another(db.Name()), nil }
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// waits fails the test if call is answered before a later ping.
func (c *client) waits(call zeowire.ID) {
	c.t.Helper()
	ping := c.send("ping")
	c.flush()
	if first := c.reply(call, ping); first.ID == call {
		c.t.Fatalf("the call was answered without waiting: %v", first.Args)
	}
}

// Other commits overtake a client between its vote and its finish. A transaction that changes an
// object that the client stored or checked waits, and so do all later ones.
func TestCommitsOvertakeASlowClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testCommitsPassASlowClient)
}

func testCommitsPassASlowClient(t *testing.T) {
	srv := serveOnPipes(t, serving(inMemory(t)))
	slow, quick, late, behind := srv.connect(t), srv.connect(t), srv.connect(t), srv.connect(t)
	first := slow.commit(write{1, 0, "one"}, write{2, 0, "two"}, write{3, 0, "three"}, write{4, 0, "four"})
	for changes, name := range map[uint64]string{1: "stored", 2: "checked"} {
		slow.stage(10, write{1, first, "slow"})
		slow.queue("checkCurrentSerialInTransaction", oid(2), tid(first), number(10))
		slow.must("vote", number(10))

		_, serial, _ := quick.load(3, storage.MaxTID)
		quick.commit(write{3, serial, "quick"})

		late.stage(11, write{changes, first, "late"})
		vote := late.send("vote", number(11))
		late.waits(vote)
		synctest.Wait() // until it has been declined
		behind.stage(12, write{4, first, "behind"})
		voteBehind := behind.send("vote", number(12))
		behind.waits(voteBehind)

		if name == "stored" {
			second, _ := slow.must("tpc_finish", number(10)).TID()
			if _, e := late.wait(vote); e == nil || e.Class != zeowire.ClassConflict {
				t.Errorf("the late vote got %v, want a conflict", e)
			}
			first = slow.commit(write{1, second, "one"}, write{2, first, "two"})
		} else {
			slow.must("tpc_abort", number(10))
			if _, e := late.wait(vote); e != nil {
				t.Errorf("after the other one has aborted: %v", e)
			}
			late.must("tpc_abort", number(11))
		}
		if _, e := behind.wait(voteBehind); e != nil {
			t.Error(e)
		}
		behind.must("tpc_abort", number(12))
		_, serial, _ = quick.load(4, storage.MaxTID)
		first = quick.commit(write{1, first, "one"}, write{2, first, "two"}, write{4, serial, "four"})
	}
}

// TestPreparedTransactionsCommit has clients increment and read-check a few objects, while others abort or
// disconnect. No increment may be lost or duplicated, and no prepared transaction may fail.
func TestPreparedTransactionsCommit(t *testing.T) {
	t.Parallel()
	const objects, clients, rounds = 12, 8, 150
	seed := seeded.Seed(t)
	mirror := inMemory(t)
	srv := serve(t, serving(mirror))
	var all []write
	for o := range uint64(objects) {
		all = append(all, write{o + 1, 0, "0"})
	}
	srv.connect(t).commit(all...)
	var counted [objects + 1]atomic.Int64
	var work sync.WaitGroup
	for n := range clients {
		work.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(n)))
			c := srv.connect(t)
			for i := range rounds {
				txn := int64(1000*n + i + 1)
				o, checked := uint64(1+random.IntN(objects)), uint64(1+random.IntN(objects))
				value, serial, _ := c.load(o, storage.MaxTID)
				_, seen, _ := c.load(checked, storage.MaxTID)
				was, _ := strconv.Atoi(value)
				c.stage(txn, write{o, serial, strconv.Itoa(was + 1)})
				if checked != o {
					c.queue("checkCurrentSerialInTransaction", oid(checked), tid(seen), number(txn))
				}
				switch random.IntN(12) {
				case 0:
					if _, e := c.call("vote", number(txn)); e == nil {
						c.must("tpc_abort", number(txn))
					}
					continue
				case 1:
					c.send("vote", number(txn))
					c.flush()
					c.nc.Close()
					c = srv.connect(t)
					continue
				}
				if _, e := c.call("vote", number(txn)); e != nil {
					if e.Class != zeowire.ClassConflict && e.Class != zeowire.ClassReadConflict {
						t.Errorf("vote: %v", e)
					}
					continue
				}
				for range random.IntN(30) { // others vote meanwhile
					c.must("ping")
				}
				c.must("tpc_finish", number(txn))
				counted[o].Add(1)
			}
		})
	}
	work.Wait()
	for o := 1; o <= objects; o++ {
		rev, err := mirror.LoadBefore(t.Context(), storage.OID(o), storage.MaxTID)
		if got, _ := strconv.ParseInt(string(rev.Data), 10, 64); err != nil || got != counted[o].Load() {
			t.Errorf("object %d is %d, %v after %d increments", o, got, err, counted[o].Load())
		}
	}
	if n := srv.Status()["1"].Prepared; n == 0 || strings.Contains(srv.log.String(), "level=ERROR") {
		t.Errorf("%d transactions were prepared; log: %v", n, srv.log)
	}
}

// A client references an unreachable object again, as in cut and paste, and a pack starts between
// its vote and its finish.
func TestAPackKeepsWhatAPreparedTransactionReferences(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := inMemory(t)
		srv := serveOnPipes(t, serving(m))
		c := srv.connect(t)
		first := c.commit(write{0, 0, storagetest.Pickled("root", 1)}, write{1, 0, storagetest.Pickled("x")})
		cut := c.commit(write{0, first, storagetest.Pickled("root")})
		c.stage(1, write{0, cut, storagetest.Pickled("pasted", 1)})
		c.queue("checkCurrentSerialInTransaction", oid(1), tid(first), number(1))
		c.must("vote", number(1))
		packed := make(chan error, 1)
		go func() { packed <- m.Pack(t.Context(), storage.PackOptions{Through: cut, GC: true}) }()
		synctest.Wait()
		c.must("tpc_finish", number(1))
		if err := <-packed; err != nil {
			t.Fatal(err)
		}
		if got, _, _ := c.load(1, storage.MaxTID); got != storagetest.Pickled("x") || srv.Status()["1"].Prepared != 2 {
			t.Errorf("the pasted object is %q after %d prepared transactions", got, srv.Status()["1"].Prepared)
		}
	})
}

// audited is a wrapper whose votes fail while err is set.
type audited struct {
	*raidstorage.Mirror
	err      *atomic.Pointer[error]
	prepares bool // it passes Prepare on
}

func (a audited) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	tx, err := a.Mirror.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	if tx = (auditedTxn{tx.(storage.PrepareTxn), a}); !a.prepares {
		tx = storage.TxnForwarder{Inner: tx}
	}
	return tx, nil
}

type auditedTxn struct {
	storage.PrepareTxn
	a audited
}

func (t auditedTxn) Vote(ctx context.Context) (storage.Vote, error) {
	if err := t.a.err.Load(); err != nil {
		return storage.Vote{}, errors.Join(*err, t.Abort(ctx))
	}
	return t.PrepareTxn.Vote(ctx)
}

// A wrapper's own check is reported by the vote. If the wrapper prepares the transaction and then
// rejects it, the client is disconnected, and other commits continue.
//
// Without rule A4: The wrapper's own check rejects a transaction whose vote has already succeeded.
func TestAWrapperDecidesWhetherToPrepare(t *testing.T) {
	t.Parallel()
	for _, prepares := range []bool{false, true} {
		s, refusal := audited{inMemory(t), new(atomic.Pointer[error]), prepares}, errors.New("not on Sundays")
		srv := serve(t, serving(s))
		c, other := srv.connect(t), srv.connect(t)
		first := other.commit(write{1, 0, "x"})
		s.err.Store(&refusal)
		c.stage(1, write{1, first, "y"})
		if _, e := c.call("vote", number(1)); (e == nil) != prepares {
			t.Errorf("prepares %v: the vote returned %v", prepares, e)
		}
		if prepares {
			c.begin("tpc_finish", number(1))
			c.closed()
			srv.logged(t, "cannot commit a prepared transaction")
		}
		s.err.Store(nil)
		other.commit(write{1, first, "z"})
	}
}

// A prepared transaction is subject to the transaction timeout, because others may wait for it.
func TestPreparedTransactionsTimeOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cfg := serving(inMemory(t))
		cfg.TransactionTimeout = time.Second
		srv := serveOnPipes(t, cfg)
		holder, other := srv.connect(t), srv.connect(t)
		first := other.commit(write{1, 0, "x"})
		holder.stage(1, write{1, first, "y"})
		holder.must("vote", number(1))
		other.stage(1, write{1, first, "z"})
		vote := other.send("vote", number(1))
		other.waits(vote)
		synctest.Wait()
		if st := srv.Status()["1"]; st.Waiting != 1 || st.LockedSince.IsZero() {
			t.Errorf("%d wait, since %v", st.Waiting, st.LockedSince)
		}
		holder.closed()
		if _, e := other.wait(vote); e != nil {
			t.Error(e)
		}
		other.must("tpc_finish", number(1))
	})
}

// Pipelined transactions commit in order, and do not starve other clients.
func TestPipelinedTransactionsCommitInOrderWithoutStarvingOthers(t *testing.T) {
	t.Parallel()
	srv := serve(t, serving(inMemory(t)))
	ahead, alone := srv.connect(t), srv.connect(t)
	alone.commit(write{1, 0, "x"})
	for round := range int64(30) {
		var votes, finishes []zeowire.ID
		for i := range int64(5) {
			txn := 10*round + i + 10
			ahead.stage(txn, write{uint64(txn), 0, "x"})
			votes = append(votes, ahead.send("vote", number(txn)))
			finishes = append(finishes, ahead.send("tpc_finish", number(txn)))
		}
		ahead.flush()
		alone.stage(1, write{uint64(round) + 1000, 0, "x"})
		alone.queue("lastTransaction")
		alone.must("vote", number(1))
		alone.must("tpc_finish", number(1))
		tids := make(map[zeowire.ID]storage.TID)
		for range len(votes) + len(finishes) {
			m := ahead.reply(slices.Concat(votes, finishes)...)
			tids[m.ID], _ = m.Args.TID()
		}
		if !slices.IsSortedFunc(finishes, func(a, b zeowire.ID) int { return cmp.Compare(tids[a], tids[b]) }) {
			t.Fatalf("the order of the tids is %v", tids)
		}
	}
}

// A second vote, which no client needs, must not acquire the storage's lock ahead of others.
func TestAPreparedTransactionCannotVoteAgain(t *testing.T) {
	t.Parallel()
	srv := serve(t, serving(inMemory(t)))
	c, other := srv.connect(t), srv.connect(t)
	c.commit(write{1, 0, "x"})
	c.stage(1, write{2, 0, "x"})
	c.must("vote", number(1))
	c.fails(zeowire.ClassStorageTxn, "vote", number(1))
	other.commit(write{3, 0, "x"})
	c.must("tpc_finish", number(1))
}

func TestShutdownWaitsForAPreparedTransaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, serving(inMemory(t)))
		c := srv.connect(t)
		first := c.commit(write{1, 0, "x"})
		c.stage(1, write{1, first, "y"})
		c.must("vote", number(1))
		done := make(chan error, 1)
		go func() { done <- srv.Shutdown(t.Context()) }()
		synctest.Wait()
		c.must("tpc_finish", number(1))
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
