//go:build long && linux

package filestorage_test

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Environment variables that instruct the campaign's child processes.
const (
	envRole     = "RAIDSTORAGE_CRASH_ROLE" // "trace" or "work"
	envWorkload = "RAIDSTORAGE_CRASH_WORKLOAD"
	envDir      = "RAIDSTORAGE_CRASH_DIR"
	envRecord   = "RAIDSTORAGE_CRASH_RECORD" // the file for the trace
	envSeed     = "RAIDSTORAGE_CRASH_SEED"
)

// TestCrashProcess is not a test. It is the entry point of the campaign's child processes.
func TestCrashProcess(t *testing.T) {
	switch os.Getenv(envRole) {
	case "trace":
		if err := os.Setenv(envRole, "work"); err != nil { // the process exits afterwards, so nothing needs restoring
			t.Fatal(err)
		}
		// An update of GOMAXPROCS would read the cgroup's files every second.
		env := append(os.Environ(), "GODEBUG=asyncpreemptoff=1,updatemaxprocs=0")
		ops, err := traceProcess(os.Getenv(envDir), []string{os.Args[0], "-test.run=^TestCrashProcess$"}, env)
		if err != nil {
			t.Fatal(err)
		}
		if err := saveRecord(os.Getenv(envRecord), ops); err != nil {
			t.Fatal(err)
		}
	case "work":
		seed, err := strconv.ParseUint(os.Getenv(envSeed), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		marks, err := os.OpenFile(marksPath, os.O_WRONLY, 0)
		if err != nil {
			t.Fatal(err)
		}
		load := crashWorkloads()[os.Getenv(envWorkload)]
		w := &crashWork{t: t, path: filepath.Join(os.Getenv(envDir), crashData), seed: seed, marks: marks}
		w.opts, w.peers = load.options(filepath.Dir(w.path), seed), load.peers()
		load.run(w)
	}
}

func saveRecord(path string, ops []fsOp) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return gob.NewEncoder(f).Encode(ops)
}

func loadRecord(path string) (ops []fsOp, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ops, gob.NewDecoder(f).Decode(&ops)
}

const (
	crashData  = "Data.fs"
	crashBlobs = "blobs"
)

// crashWorkload is a workload for which crash states are generated.
type crashWorkload struct {
	run       func(w *crashWork)
	blobs     bool
	sums      bool  // the storage records sums and checks its reads, as in a mirror
	saveAfter int64 // see Options.SaveIndexAfter
	own       bool  // checked by a test other than TestCrashCampaign
}

func (l crashWorkload) options(dir string, seed uint64) filestorage.Options {
	opts := filestorage.Options{PackDropOld: seed%4 >= 2, SaveIndexAfter: l.saveAfter}
	if l.blobs {
		opts.BlobDir = filepath.Join(dir, crashBlobs)
	}
	return opts
}

// peers returns nil unless the workload has sums.
func (l crashWorkload) peers() *logPeers {
	if !l.sums {
		return nil
	}
	return new(logPeers)
}

func crashWorkloads() map[string]crashWorkload {
	return map[string]crashWorkload{
		"commit": {run: (*crashWork).commits},
		"start":  {run: (*crashWork).starts},
		"pack":   {run: (*crashWork).packs, saveAfter: 4000},
		"index":  {run: (*crashWork).indexes, saveAfter: 1000},
		"blob":   {run: (*crashWork).blobs, blobs: true},
		"sums":   {run: (*crashWork).blobs, blobs: true, sums: true},
		"image":  {run: (*crashWork).images, blobs: true, sums: true},
		"served": {run: (*crashWork).servedImages, own: true},
		"settle": {run: (*crashWork).settles},
		"bulk":   {run: (*crashWork).settles, blobs: true},
		"repair": {run: (*crashWork).repairs, blobs: true, own: true},
		"heal":   {run: (*crashWork).heals, blobs: true, sums: true, own: true},
	}
}

// crashWork is the state of the traced process.
type crashWork struct {
	t     *testing.T
	path  string
	seed  uint64
	opts  filestorage.Options
	peers *logPeers // may be nil
	marks *os.File
	// packing is the time of the last pack that started. Concurrent committers can undo only later
	// transactions.
	packing atomic.Uint64
}

// must ends the goroutine, and makes the process fail, if there is an error.
func (w *crashWork) must(err error) {
	if err != nil {
		w.t.Error(err)
		runtime.Goexit()
	}
}

func (w *crashWork) mark(word, name string) {
	_, err := w.marks.WriteString(word + " " + name + "\n")
	w.must(err)
}

func (w *crashWork) open() *filestorage.Storage {
	s, err := filestorage.Open(w.peers.context(), w.path, w.opts)
	w.must(err)
	return s
}

// committer is one of several concurrent writers, each with its own objects.
type committer struct {
	w        *crashWork
	s        *filestorage.Storage
	name     string
	first    storage.OID // its first oid
	blobs    bool
	r        *rand.Rand
	serials  map[storage.OID]storage.TID
	deleted  map[storage.OID]bool
	undoable storage.TID // its last transaction, if that can be undone
	changed  []storage.OID
	deferred []string // transactions that may not be durable yet
	n        int
}

func (w *crashWork) committer(s *filestorage.Storage, number int) *committer {
	return &committer{w: w, s: s, name: fmt.Sprintf("c%d", number), first: storage.OID(16 + 8*number),
		r: rand.New(rand.NewPCG(w.seed, uint64(number))), serials: make(map[storage.OID]storage.TID), deleted: make(map[storage.OID]bool)}
}

// transaction commits or aborts the changes that stage makes, and adds marks to the trace.
func (c *committer) transaction(deferred, abort bool, stage func(txn storage.Txn)) storage.TID {
	ctx := context.Background()
	c.n++
	name := fmt.Sprintf("%s-%d", c.name, c.n)
	user := strings.Repeat("campaign ", 1+c.r.IntN(1+c.r.IntN(120))) // sometimes long enough to fill whole sectors
	txn, err := c.s.Begin(ctx, storage.Meta{Description: []byte(name), User: []byte(user), Deferred: deferred})
	c.w.must(err)
	stage(txn)
	_, err = txn.Vote(ctx)
	if undo, ok := errors.AsType[*storage.UndoError](err); ok && uint64(undo.TID) <= c.w.packing.Load() {
		err, abort = nil, true
	}
	c.w.must(err)
	if abort {
		c.w.must(txn.Abort(ctx))
		return 0
	}
	c.w.mark("finish", name)
	tid, err := txn.Finish(ctx)
	c.w.must(err)
	c.deferred = append(c.deferred, name)
	if !deferred {
		c.acknowledge()
	}
	return tid
}

// acknowledge marks all transactions so far as durable in the trace.
func (c *committer) acknowledge() {
	for _, name := range c.deferred {
		c.w.mark("ack", name)
	}
	c.deferred = nil
}

// work runs n transactions of random kinds.
func (c *committer) work(n int) {
	for range n {
		switch kind := c.r.IntN(10); {
		case kind == 0:
			c.transaction(false, true, c.store)
			c.undoable = 0
		case kind <= 2 && c.undoable != 0:
			tid := c.transaction(false, false, func(txn storage.Txn) {
				c.w.must(storage.Undo(context.Background(), txn, c.undoable))
			})
			for _, oid := range c.changed {
				if tid != 0 {
					c.serials[oid] = tid
				}
			}
			c.undoable = 0
		case kind == 3 && c.undoable != 0:
			c.remove()
		default:
			c.changed = nil
			tid := c.transaction(kind == 9, false, c.store)
			for _, oid := range c.changed {
				c.serials[oid], c.deleted[oid] = tid, false
			}
			c.undoable = tid
		}
	}
	c.w.must(c.s.Flush(context.Background()))
	c.acknowledge()
}

// remove deletes an object that the last transaction stored.
func (c *committer) remove() {
	oid := c.changed[0]
	c.serials[oid] = c.transaction(false, false, func(txn storage.Txn) {
		c.w.must(txn.Delete(context.Background(), oid, c.serials[oid]))
	})
	c.undoable = 0
}

// store stages up to four objects, small ones and some of several sectors.
func (c *committer) store(txn storage.Txn) {
	ctx := context.Background()
	for range 1 + c.r.IntN(4) {
		oid := c.first + storage.OID(c.r.IntN(5))
		text := strings.Repeat(fmt.Sprintf("%s-%d ", c.name, c.n), 1+c.r.IntN(1+c.r.IntN(300)))
		if blob, ok := txn.(storage.BlobTxn); ok && c.blobs && oid%2 == 0 {
			c.w.must(blob.StoreBlob(ctx, oid, c.serials[oid], []byte(blobPickle), strings.NewReader(text)))
		} else {
			c.w.must(txn.Store(ctx, oid, c.serials[oid], []byte(storagetest.Pickled(text))))
		}
		c.changed = append(c.changed, oid)
	}
}

// together has several committers make n transactions each.
func (w *crashWork) together(s *filestorage.Storage, committers, n int, blobs bool) {
	var wg sync.WaitGroup
	for i := range committers {
		c := w.committer(s, i)
		c.blobs = blobs
		wg.Go(func() { c.work(n) })
	}
	wg.Wait()
}

// commits uses one committer for even seeds, and six for odd ones.
func (w *crashWork) commits() {
	s := w.open()
	if w.seed%2 == 0 {
		w.together(s, 1, 20, false)
	} else {
		w.together(s, 6, 7, false)
	}
	w.must(s.Close())
}

// indexes closes and reopens the file several times, twice without an index, while the index is
// saved in the background.
func (w *crashWork) indexes() {
	one := w.committer(nil, 9)
	for i := range 8 {
		if one.s = w.open(); i != 5 {
			one.work(1 + i%3)
		}
		w.must(one.s.Close())
		if i == 2 || i == 4 {
			w.must(os.Remove(w.path + ".index"))
		}
	}
	if w.seed%2 == 1 {
		s := w.open()
		w.together(s, 3, 5, false)
		w.must(s.Close())
	}
}

// packs packs a database twice while others commit.
func (w *crashWork) packs() {
	s := w.open()
	c := w.committer(s, 0)
	w.packable(c)
	var wg sync.WaitGroup
	for i := range 2 {
		other := w.committer(s, 1+i)
		wg.Go(func() { other.work(8) })
	}
	for range 2 {
		through, err := s.LastTID(context.Background())
		w.must(err)
		c.work(2)
		w.packing.Store(uint64(through))
		w.must(s.Pack(context.Background(), storage.PackOptions{Through: through, GC: w.seed%2 == 0}))
	}
	wg.Wait()
	c.work(2)
	w.must(s.Close())
}

// packable stores a root, objects that it references, garbage and old revisions.
func (w *crashWork) packable(c *committer) {
	ctx := context.Background()
	serials := make(map[storage.OID]storage.TID)
	put := func(oid storage.OID, text string, refs ...storage.OID) {
		serials[oid] = c.transaction(false, false, func(txn storage.Txn) {
			w.must(txn.Store(ctx, oid, serials[oid], []byte(storagetest.Pickled(text, refs...))))
		})
	}
	put(1, "one")
	put(2, "two", 1)
	put(0, "root", 1, 2)
	put(3, strings.Repeat("garbage ", 200))
	put(1, strings.Repeat("one again ", 100))
	put(2, "two again", 1)
	c.transaction(false, false, func(txn storage.Txn) { w.must(storage.Undo(ctx, txn, serials[2])) })
}

// blobs commits blobs, and with odd seeds packs them as well.
func (w *crashWork) blobs() {
	s := w.open()
	c := w.committer(s, 7)
	w.packable(c)
	w.together(s, 2, 8, true)
	if w.seed%2 == 1 {
		through, err := s.LastTID(context.Background())
		w.must(err)
		c.blobs = true
		c.work(2)
		w.must(s.Pack(context.Background(), storage.PackOptions{Through: through, GC: true}))
		c.work(2)
	}
	w.must(s.Close())
}

// settles commits many deferred transactions in a row, as a recovery does, and flushes
// occasionally. They are synced in the background meanwhile. With blobs, all but the first few are
// staged in bulk.
func (w *crashWork) settles() {
	s := w.open()
	filestorage.SetSettleAfter(s, 2+int(w.seed%5))
	c, n := w.committer(s, 0), 15
	if c.blobs = w.opts.BlobDir != ""; c.blobs {
		filestorage.SetBulkSync(s, 3, osfile.SyncFS)
		n = 6
	}
	for range 3 {
		c.batch(n / 3)
		c.batch(n / 3)
		for range n - n/2 {
			c.changed = nil
			tid := c.transaction(true, false, c.store)
			for _, oid := range c.changed {
				c.serials[oid] = tid
			}
		}
		w.must(s.Flush(context.Background()))
		c.acknowledge()
	}
	w.must(s.Close())
}

// batch copies n transactions that commit together.
func (c *committer) batch(n int) {
	ctx := context.Background()
	last, err := c.s.LastTID(ctx)
	c.w.must(err)
	var txns []storage.Txn
	for range n {
		c.n++
		last, c.changed = storage.NextTID(time.Now(), last), nil
		name := fmt.Sprintf("%s-%d", c.name, c.n)
		txn, err := c.s.Begin(ctx, storage.Meta{TID: last, Description: []byte(name), User: []byte("campaign"), Deferred: true})
		c.w.must(err)
		c.store(restoringTxn{txn, last})
		for _, oid := range c.changed {
			c.serials[oid] = last
		}
		txns, c.deferred = append(txns, txn), append(c.deferred, name)
	}
	c.w.must(txns[0].(logcopy.BatchTxn).CommitBatch(ctx, txns, func(storage.Vote) error {
		for _, name := range c.deferred[len(c.deferred)-n:] {
			c.w.mark("finish", name)
		}
		return nil
	}))
}

// restoringTxn turns stores into restores.
type restoringTxn struct {
	storage.Txn
	tid storage.TID
}

func (t restoringTxn) Store(ctx context.Context, oid storage.OID, _ storage.TID, data []byte) error {
	return t.Restore(ctx, storage.Record{OID: oid, TID: t.tid, Data: data})
}

func (t restoringTxn) StoreBlob(ctx context.Context, oid storage.OID, _ storage.TID, data []byte, blob io.Reader) error {
	open := func(context.Context) (io.ReadCloser, error) { return io.NopCloser(blob), nil }
	return t.Restore(ctx, storage.Record{OID: oid, TID: t.tid, Data: data, OpenBlob: open})
}

// startedTxn is a finish that was started.
type startedTxn struct {
	name string
	wait func(context.Context) error
}

// starts votes on transactions sequentially, as a mirror does, and starts their finishes, with a
// few in flight at a time. With odd seeds, it calls Close without waiting for the last ones.
func (w *crashWork) starts() {
	ctx := context.Background()
	s := w.open()
	c := w.committer(s, 3)
	flying, left := make(chan startedTxn, 1+w.seed%6), []startedTxn(nil)
	var waiters sync.WaitGroup
	for range 1 + w.seed%3 {
		waiters.Go(func() {
			for st := range flying {
				w.must(st.wait(ctx))
				w.mark("ack", st.name)
			}
		})
	}
	const n, unawaited = 30, 3
	var last storage.TID
	for i := range n {
		last = storage.NextTID(time.Now(), last)
		st := startedTxn{name: fmt.Sprintf("%s-%d", c.name, i)}
		txn, err := s.Begin(ctx, storage.Meta{TID: last, Description: []byte(st.name), User: []byte("campaign")})
		w.must(err)
		c.n, c.changed = i, nil
		c.store(txn)
		_, err = txn.Vote(ctx)
		w.must(err)
		if c.r.IntN(8) == 0 {
			w.must(txn.Abort(ctx))
			continue
		}
		w.mark("finish", st.name)
		st.wait, err = txn.(storage.FinishStarter).StartFinish(ctx)
		w.must(err)
		for _, oid := range c.changed {
			c.serials[oid] = last
		}
		if w.seed%2 == 1 && i >= n-unawaited {
			left = append(left, st)
		} else {
			flying <- st
		}
	}
	close(flying)
	waiters.Wait()
	w.must(s.Close())
	for _, st := range left {
		w.must(st.wait(ctx))
		w.mark("ack", st.name)
	}
}
