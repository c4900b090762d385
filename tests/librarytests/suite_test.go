package librarytests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// runSuite runs all checks on each setup. They share one database, because servers are slow to start.
func runSuite(t *testing.T, setups map[string]setup) {
	for name, create := range setups {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := create(t)
			for _, c := range []struct {
				name string
				run  func(env)
			}{
				{"every completed commit is seen", checkFreshness},
				{"a deletion beside a store is seen", checkDeletions},
				{"blobs", checkBlobs},
				{"a voted transaction is not seen", checkVoted},
				{"concurrent writers keep an invariant", checkConcurrentWriters},
				{"concurrent packs cause only documented errors", checkConcurrentPacks},
				{"a pack overtakes a view and a feed", checkOvertaken},
				{"a pack does not disturb a feed that has caught up", checkCaughtUp},
				{"a pack does not shorten a transaction", checkIntactRecords},
				{"a pack does not shorten a transaction of an iteration", checkOvertakenIteration},
				{"a first feed resumes in the packed part", checkFirstFeed},
				{"a first copy resumes in the packed part", checkFirstCopy},
				{"a pack does not remove a blob unnoticed", checkPackedBlobs},
				{"a feed starts at any time", checkTimes},
				{"a restore is reported", checkRestore},
			} {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				ok := t.Run(c.name, func(t *testing.T) { c.run(env{t, ctx, db}) })
				if cancel(); !ok {
					break
				}
			}
		})
	}
}

// env is what a check works with.
type env struct {
	*testing.T
	ctx context.Context
	*database
}

// objects maps oids to data. In a commit, empty data deletes the object.
type objects map[storage.OID]string

func (e env) commit(changes objects) storage.TID {
	e.Helper()
	return e.commitTo(e.owner, changes)
}

func (e env) commitTo(s storage.Storage, changes objects) storage.TID {
	e.Helper()
	return must(storage.Transact(e.ctx, s, storage.Meta{}, func(tx *storage.Tx) error {
		for oid, data := range changes {
			put(tx, oid, data)
		}
		return nil
	}))(e.T)
}

// put stores or deletes an object. An error fails the transaction.
func put(tx *storage.Tx, oid storage.OID, data string) {
	if data == "" {
		_ = tx.Delete(oid)
	} else {
		_ = tx.Put(oid, []byte(data))
	}
}

// writer returns the user's storage if that can commit.
func (e env) writer() storage.Storage {
	if e.readOnly {
		return e.owner
	}
	return e.user
}

func (e env) tryPack(through storage.TID) error {
	return storage.Forwarder{Inner: e.owner}.Pack(e.ctx, storage.PackOptions{Through: through})
}

func (e env) pack(through storage.TID) {
	e.Helper()
	testutil.Must(e.T, e.tryPack(through))
}

// read returns the existing ones of the objects from first to last.
func read(tx *storage.Tx, first, last storage.OID) objects {
	found := objects{}
	for oid := first; oid <= last; oid++ {
		if data, err := tx.Get(oid); err == nil {
			found[oid] = string(data)
		}
	}
	return found
}

func (e env) view(s storage.Storage, first, last storage.OID) (found objects) {
	e.Helper()
	testutil.Must(e.T, storage.View(e.ctx, s, func(tx *storage.Tx) error {
		found = read(tx, first, last)
		return nil
	}))
	return found
}

func (e env) equal(what string, got, want objects) {
	e.Helper()
	if !maps.Equal(got, want) {
		e.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func (o objects) apply(txn *storage.Transaction) error {
	for rec, err := range txn.Records {
		if err != nil {
			return err
		}
		if o[rec.OID] = string(rec.Data); rec.Data == nil {
			delete(o, rec.OID)
		}
	}
	return nil
}

// feed is a feed that runs only while the test waits for it.
type feed struct {
	env
	pull func() (*storage.Transaction, error, bool)
}

func (e env) pull(log iter.Seq2[*storage.Transaction, error]) feed {
	pull, stop := iter.Pull2(log)
	e.Cleanup(stop)
	return feed{e, pull}
}

func (e env) follow(after storage.TID) feed { return e.pull(storage.Follow(e.ctx, e.user, after)) }

func (e env) followSince(t time.Time) feed { return e.pull(storage.FollowSince(e.ctx, e.user, t)) }

func (f feed) want(tid storage.TID) *storage.Transaction {
	f.Helper()
	txn, err, _ := f.pull()
	if err != nil || txn.TID != tid {
		f.Fatalf("the feed yields %v, %v; want transaction %v", txn, err, tid)
	}
	return txn
}

func (f feed) wantError(is func(error) bool) {
	f.Helper()
	if txn, err, _ := f.pull(); !is(err) {
		f.Fatalf("the feed yields %v, %v", txn, err)
	}
}

func isRolledBack(err error) bool {
	return errtype.Is[*storage.RolledBackError](err) && errtype.Is[*storage.InvalidError](err)
}

func isOvertaken(err error) bool {
	return errtype.Is[*storage.InvalidError](err) && !isRolledBack(err) && strings.Contains(err.Error(), "pack")
}

func (e env) copyTo(dst storage.Storage) (storage.TID, error) {
	return raidstorage.Copy(e.ctx, dst, e.user, raidstorage.CopyOptions{})
}

func checkFreshness(e env) {
	feed, backup := e.follow(0), memstorage.New("copy")
	for i := range 12 {
		want := objects{1: strconv.Itoa(i)}
		tid := e.commit(want)
		switch i % 3 { // each must find the commit by itself
		case 0:
			e.equal("view", e.view(e.user, 1, 1), want)
		case 1:
			if last, err := e.copyTo(backup); last != tid || err != nil {
				e.Fatalf("Copy returned %v, %v; want %v", last, err, tid)
			}
		}
		feed.want(tid)
	}
	if e.readOnly {
		_, err := storage.Transact(e.ctx, e.user, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(1, []byte("x")) })
		if !errtype.Is[*storage.ReadOnlyError](err) {
			e.Errorf("Transact returned %v", err)
		}
	}
}

// Without rule E8: The cache keeps the deleted object, and a view has the value twice.
func checkDeletions(e env) {
	const value = "c, which Python mistakes for a pickle"
	first := e.commit(objects{1: value, 2: ""})
	e.equal("at first", e.view(e.user, 1, 2), objects{1: value})
	moved := e.commit(objects{1: "", 2: value})
	e.equal("after the move", e.view(e.user, 1, 2), objects{2: value})
	e.commitTo(e.writer(), objects{1: value, 2: ""})
	e.equal("after the move back", e.view(e.user, 1, 2), objects{1: value})
	for tid, want := range map[storage.TID]objects{first: {1: value}, moved: {2: value}} {
		testutil.Must(e.T, storage.ViewAt(e.ctx, e.user, tid, func(tx *storage.Tx) error {
			e.equal("an earlier state", read(tx, 1, 2), want)
			return nil
		}))
	}
}

func checkBlobs(e env) {
	const oid, record = 3, "cZODB.blob\nBlob\nq\x00.N."
	store := func(s storage.Storage, blob string) storage.TID {
		return must(storage.Transact(e.ctx, s, storage.Meta{}, func(tx *storage.Tx) error {
			return tx.PutBlob(oid, []byte(record), strings.NewReader(blob), int64(len(blob)))
		}))(e.T)
	}
	contains := func(want string) func(io.ReadCloser, error) error {
		return func(blob io.ReadCloser, err error) error {
			if err != nil {
				return err
			}
			defer blob.Close()
			if got, err := io.ReadAll(blob); err != nil || string(got) != want {
				return fmt.Errorf("the blob is %q, %v; want %q", got, err, want)
			}
			return nil
		}
	}
	sees := func(want string) func(*storage.Tx) error {
		return func(tx *storage.Tx) error { return contains(want)(tx.OpenBlob(oid)) }
	}
	feed := e.follow(e.commit(objects{1: "before the blobs"}))
	tids := []storage.TID{store(e.owner, "first"), store(e.writer(), "second"), e.commitTo(e.writer(), objects{oid: record})}
	backup := memstorage.New("copy")
	must(e.copyTo(backup))(e.T)
	for i, want := range []string{"first", "second", "second"} {
		for rec, err := range feed.want(tids[i]).Records {
			if testutil.Must(e.T, err); rec.OpenBlob == nil {
				e.Fatalf("transaction %d of the feed has no blob", i)
			}
			testutil.Must(e.T, contains(want)(rec.OpenBlob(e.ctx)))
		}
		testutil.Must(e.T, storage.ViewAt(e.ctx, e.user, tids[i], sees(want)))
		testutil.Must(e.T, storage.ViewAt(e.ctx, backup, tids[i], sees(want)))
	}
	err := storage.View(e.ctx, e.user, func(tx *storage.Tx) error {
		e.pack(store(e.owner, "third"))
		return sees("second")(tx)
	})
	if err != nil && !errtype.Is[*storage.ReadConflictError](err) {
		e.Errorf("a view whose blob was packed returned %v", err)
	}
	testutil.Must(e.T, storage.View(e.ctx, e.user, sees("third")))
}

func checkVoted(e env) {
	before := e.commit(objects{1: "before", 4: ""})
	feed := e.follow(before)
	vote := func(data string) storage.Txn {
		txn := must(e.owner.Begin(e.ctx, storage.Meta{}))(e.T)
		e.Cleanup(func() { _ = txn.Abort(context.Background()) })
		testutil.Must(e.T, txn.Store(e.ctx, 4, 0, []byte(data)))
		must(txn.Vote(e.ctx))(e.T)
		e.equal("during a vote", e.view(e.user, 4, 4), objects{})
		if last, err := e.copyTo(memstorage.New("copy")); last != before || err != nil {
			e.Fatalf("Copy returned %v, %v; want %v", last, err, before)
		}
		return txn
	}
	testutil.Must(e.T, vote("lost").Abort(e.ctx))
	got := objects{}
	testutil.Must(e.T, got.apply(feed.want(must(vote("kept").Finish(e.ctx))(e.T))))
	e.equal("feed", got, objects{4: "kept"})
}

// The accounts of a bank hold total units together. An empty account is deleted.
const (
	firstAccount, lastAccount = 10, 15
	total                     = 4
)

func (o objects) checkTotal() error {
	sum := 0
	for oid := storage.OID(firstAccount); oid <= lastAccount; oid++ {
		sum += len(o[oid])
	}
	if sum != total {
		return fmt.Errorf("the accounts hold %d units: %v", sum, o)
	}
	return nil
}

// transfers runs two writers on each path, which each commit n transactions and count them in object 16.
func (e env) transfers(g *errgroup.Group, ctx context.Context, n int) {
	for i, s := range []storage.Storage{e.owner, e.owner, e.writer(), e.writer()} {
		random := rand.New(rand.NewPCG(uint64(i), 0))
		g.Go(func() error {
			for range n {
				from, to := firstAccount+storage.OID(random.IntN(6)), firstAccount+storage.OID(random.IntN(6))
				_, err := storage.Transact(ctx, s, storage.Meta{}, func(tx *storage.Tx) error {
					state := read(tx, firstAccount, lastAccount+1)
					if err := state.checkTotal(); err != nil {
						return err
					}
					if state[from] != "" && from != to {
						put(tx, from, state[from][1:])
						put(tx, to, state[to]+"$")
					}
					put(tx, lastAccount+1, state[lastAccount+1]+"|")
					return nil
				})
				if err != nil {
					return fmt.Errorf("writer %d: %w", i, err)
				}
			}
			return nil
		})
	}
}

// bank runs transfers, and each of the given functions repeatedly until those have ended.
func (e env) bank(repeated ...func() error) {
	const each = 5
	e.commit(objects{10: "$$", 11: "$$", 12: "", 13: "", 14: "", 15: "", 16: "|"})
	writers, writing := errgroup.WithContext(e.ctx)
	e.transfers(writers, writing, each)
	var others errgroup.Group
	for _, f := range repeated {
		others.Go(func() (err error) {
			testutil.Poll(writing, 2*time.Millisecond, func() bool {
				err = f()
				return err != nil
			})
			return err
		})
	}
	testutil.Must(e.T, errors.Join(writers.Wait(), others.Wait()))
	if n := len(e.view(e.user, 16, 16)[16]) - 1; n != 4*each {
		e.Fatalf("%d transactions were committed, want %d", n, 4*each)
	}
}

func (e env) audit(s storage.Storage) error {
	return storage.View(e.ctx, s, func(tx *storage.Tx) error { return read(tx, firstAccount, lastAccount).checkTotal() })
}

// replica is the consumer of a feed.
type replica struct {
	cursor storage.Cursor
	state  objects
}

// catchUp follows the log to its present end, and checks the invariant after each unpacked transaction.
func (e env) catchUp(r *replica) error {
	var last storage.TID
	err := storage.View(e.ctx, e.user, func(tx *storage.Tx) error {
		last = tx.TID()
		return nil
	})
	if err != nil || last == r.cursor.After {
		return err
	}
	for txn, err := range r.cursor.Follow(e.ctx, e.user) {
		if err == nil {
			err = r.state.apply(txn)
		}
		if err == nil && txn.TID > r.cursor.Horizon && r.state[lastAccount+1] != "" {
			err = r.state.checkTotal()
		}
		if err != nil {
			return err
		}
		if r.cursor.After = txn.TID; txn.TID >= last {
			break
		}
	}
	return nil
}

func checkConcurrentWriters(e env) {
	r, backup := &replica{state: objects{}}, memstorage.New("copy")
	extend := func() error {
		if _, err := e.copyTo(backup); err != nil {
			return err
		}
		return e.audit(backup)
	}
	e.bank(func() error { return e.audit(e.user) }, func() error { return e.catchUp(r) }, extend)
	testutil.Must(e.T, errors.Join(e.catchUp(r), extend()))
	want := e.view(e.owner, 1, 16)
	e.equal("feed", r.state, want)
	e.equal("copy", e.view(backup, 1, 16), want)
}

func checkConcurrentPacks(e env) {
	r, backup := &replica{state: objects{}}, memstorage.New("copy")
	follow := func() error {
		err := e.catchUp(r)
		if isOvertaken(err) {
			*r, err = replica{state: objects{}}, nil
		}
		return err
	}
	extend := func() error {
		_, err := e.copyTo(backup)
		if isOvertaken(err) {
			backup = memstorage.New("copy")
			return nil
		} else if err != nil {
			return err
		}
		return e.audit(backup)
	}
	audit := func() error {
		if err := e.audit(e.user); !errtype.Is[*storage.ReadConflictError](err) {
			return err
		}
		return nil
	}
	packed := storage.TID(0)
	pack := func() error {
		last, err := e.owner.LastTID(e.ctx)
		if err != nil || last == packed {
			return err
		}
		packed = last
		return e.tryPack(last)
	}
	e.bank(audit, follow, extend, pack)
	testutil.Must(e.T, errors.Join(follow(), e.catchUp(r), extend(), extend()))
	want := e.view(e.owner, 1, 16)
	e.equal("feed", r.state, want)
	e.equal("copy", e.view(backup, 1, 16), want)
}

func checkOvertaken(e env) {
	start := e.commit(objects{5: "survives"})
	running, backup := e.follow(start), memstorage.New("copy")
	position := e.commit(objects{6: "old", 7: "old"})
	running.want(position)
	must(e.copyTo(backup))(e.T)
	for _, oid := range []storage.OID{6, 7} {
		err := storage.View(e.ctx, e.user, func(tx *storage.Tx) error {
			e.pack(e.commit(objects{oid: "", 8: oid.String()}))
			e.view(e.user, 1, 1) // a file that is open read-only learns of the pack
			if data, err := tx.Get(oid); string(data) != "old" {
				return err
			}
			return &storage.ReadConflictError{} // a cache has kept the snapshot, which is right too
		})
		if !errtype.Is[*storage.ReadConflictError](err) {
			e.Errorf("View returned %v", err)
		}
	}
	if err := storage.ViewAt(e.ctx, e.user, position, func(*storage.Tx) error { return nil }); !errtype.Is[*storage.ReadConflictError](err) {
		e.Errorf("ViewAt returned %v", err)
	}
	running.wantError(isOvertaken)
	e.follow(start).wantError(isOvertaken)
	e.follow(position).wantError(isOvertaken)
	if _, err := e.copyTo(backup); !isOvertaken(err) {
		e.Errorf("Copy returned %v", err)
	}
}

func checkCaughtUp(e env) {
	feed := e.follow(e.commit(objects{6: "a"}))
	position := e.commit(objects{6: "b", 7: "b", 8: "b"})
	feed.want(position)
	e.pack(position)
	next := e.commit(objects{6: "c"})
	feed.want(next)
	e.follow(position).want(next)

	// A pack of a single file leaves no trace of these positions.
	position = e.commit(objects{7: ""})
	feed.want(position)
	e.pack(position)
	e.view(e.user, 1, 1)
	feed.want(e.commit(objects{6: "d"}))
	position = e.commit(objects{8: ""})
	feed.want(position)
	next = e.commit(objects{6: "e"})
	e.pack(position)
	feed.want(next)
}

// A server reads the records after the pack. What is left of them must not pass for the whole transaction.
func checkIntactRecords(e env) {
	changes := objects{}
	for oid := range storage.OID(20) {
		changes[100+oid] = "first"
	}
	feed := e.follow(e.commit(objects{6: "start"}))
	tids := make([]storage.TID, 3)
	for i := range tids {
		changes[99] = strconv.Itoa(i)
		tids[i] = e.commit(changes)
	}
	last := e.commit(changes)
	for i, tid := range tids {
		txn, err, _ := feed.pull()
		if i == 0 {
			e.pack(last)
		}
		got := objects{}
		if err == nil {
			err = got.apply(txn)
		}
		if isOvertaken(err) {
			break
		}
		if err != nil || txn.TID != tid || len(got) != len(changes) {
			e.Fatalf("transaction %d has %d records, and the error %v", i, len(got), err)
		}
	}
	for oid := range changes {
		changes[oid] = ""
	}
	e.commit(changes)
}

// The transactions are large, so that neither a server nor a client has them all in memory when the pack comes.
func checkOvertakenIteration(e env) {
	changes := objects{130: strings.Repeat("x", 40<<10)}
	var tids []storage.TID
	for i := range storage.OID(50) {
		tids = append(tids, e.commit(objects{130: changes[130], 131 + i: "stays"}))
		changes[131+i] = ""
	}
	changes[130] = ""
	defer e.commit(changes)
	e.view(e.user, 130, 130) // a read-only file or a standby catches up
	for txn, err := range e.user.Iterate(e.ctx, tids[0], tids[len(tids)-1]) {
		if err == nil && txn.TID == tids[0] {
			e.pack(tids[len(tids)-1])
		}
		got := objects{}
		if err == nil {
			err = got.apply(txn)
		}
		if errors.Is(err, loadhint.ErrPacked) {
			return
		}
		if err != nil || txn.Status != storage.StatusPacked && len(got) != 2 {
			e.Fatalf("a transaction has %d of 2 records, and the error %v", len(got), err)
		}
	}
}

func checkFirstFeed(e env) {
	e.commit(objects{20: "a"})
	e.commit(objects{21: "b"})
	e.pack(e.commit(objects{22: "c"}))
	e.commit(objects{23: "not packed"})
	interrupted := func() *replica {
		r := &replica{state: objects{}}
		for txn, err := range r.cursor.Follow(e.ctx, e.user) {
			testutil.Must(e.T, err)
			testutil.Must(e.T, r.state.apply(txn))
			if r.cursor.After = txn.TID; r.state[20] != "" {
				break
			}
		}
		return r
	}
	r := interrupted()
	testutil.Must(e.T, e.catchUp(r))
	e.equal("the resumed feed", r.state, e.view(e.owner, 1, 23))

	r = interrupted()
	e.commit(objects{24: "x"})
	e.pack(e.commit(objects{3: "", 24: "y"})) // the consumer has object 3, and the pack removes its deletion
	e.pull(r.cursor.Follow(e.ctx, e.user)).wantError(isOvertaken)
}

func checkFirstCopy(e env) {
	interrupted := func() storage.Storage {
		dst := storagetest.Faulty(memstorage.New("copy"))
		dst.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, After: 3, Times: 1})
		if _, err := e.copyTo(dst); !errors.Is(err, storagetest.ErrInjected) {
			e.Fatalf("Copy returned %v", err)
		}
		return dst
	}
	dst := interrupted()
	must(e.copyTo(dst))(e.T)
	e.equal("the resumed copy", e.view(dst, 1, 24), e.view(e.owner, 1, 24))

	dst = interrupted()
	changes := objects{25: "x"}
	for oid := range e.view(dst, 1, 24) {
		changes[oid] = ""
		break
	}
	e.pack(e.commit(changes))
	if _, err := e.copyTo(dst); !isOvertaken(err) {
		e.Errorf("after a second pack, Copy returned %v", err)
	}
}

func checkTimes(e env) {
	between := func(a, b storage.TID) time.Time { return (a + (b-a)/2).Time() }
	first, second := e.commit(objects{26: "a"}), e.commit(objects{26: "b"})
	e.followSince(between(first, second)).want(second)

	// The next commit happens only after the feed has found the log to end before its position.
	var third storage.TID
	idle := polled{storage.Forwarder{Inner: e.user}, func() {
		if third == 0 {
			third = e.commit(objects{26: "c"})
		}
	}}
	txn, err, _ := e.pull(storage.FollowSince(e.ctx, idle, (second + 10).Time())).pull()
	if err != nil || txn.TID != third {
		e.Fatalf("a feed from after the last commit yields %v, %v; want transaction %v", txn, err, third)
	}
}

// awaitReconnect waits until a client has reached the restarted server, even if it then rejects it.
func (e env) awaitReconnect() {
	testutil.Eventually(e.T, timeout, 10*time.Millisecond, "the client reconnects", func() bool {
		_, err := e.user.LastTID(e.ctx)
		return err == nil || errtype.Is[*zeoclient.BehindError](err)
	})
}

// Without rule E7: The feed continues with the newer commits, and its consumer keeps the lost one.
func checkRestore(e env) {
	for _, newer := range []bool{false, true} {
		kept := e.commit(objects{30: "kept"})
		running, backup := e.follow(kept), memstorage.New("copy")
		lost := e.commit(objects{30: "lost"})
		running.want(lost)
		must(e.copyTo(backup))(e.T)
		user := e.user
		var next storage.TID
		err := storage.View(e.ctx, user, func(tx *storage.Tx) error {
			must(tx.Get(30))(e.T)
			if e.restore(kept); newer {
				next = e.commit(objects{31: "newer"})
				testutil.Eventually(e.T, timeout, 10*time.Millisecond, "the user sees the restored database", func() bool {
					return storage.View(e.ctx, e.user, func(*storage.Tx) error { return nil }) == nil
				})
			}
			e.awaitReconnect()
			_, err := tx.Get(30)
			return err
		})
		if e.user == user {
			onOldFile := e.readOnly && !newer && err == nil // which has the snapshot
			if running.wantError(isRolledBack); !onOldFile && !isRolledBack(err) {
				e.Errorf("a view across the restore returned %v", err)
			}
		}
		e.follow(lost).wantError(isRolledBack)
		if _, err := e.copyTo(backup); !isRolledBack(err) {
			e.Errorf("Copy returned %v", err)
		}
		if newer {
			e.follow(kept).want(next)
			e.equal("after the restore", e.view(e.user, 30, 31), objects{30: "kept", 31: "newer"})
		} else {
			e.commit(objects{31: "lets a client accept the server"})
			testutil.Eventually(e.T, timeout, 10*time.Millisecond, "the client accepts the server", func() bool {
				_, err := e.user.LastTID(e.ctx)
				return err == nil
			})
		}
	}
}
