package histories_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/replica/blobundo"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	rotBlobs      = 2  // the objects from 1 to rotBlobs are blobs
	rotReachable  = 6  // the root refers to the objects up to this one
	rotObjects    = 10 // including the root
	rotBlobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."
)

// rotTxn is a transaction that can be applied to several storages.
type rotTxn struct {
	meta   raidstorage.Meta
	undo   raidstorage.TID
	writes []rotWrite
}

type rotWrite struct {
	oid        raidstorage.OID
	serial     raidstorage.TID
	data, blob []byte // a deletion has neither
}

// letters returns up to limit random letters.
func (r *rotRun) letters(limit int) []byte {
	n := 1 + r.rng.IntN(limit)
	b := make([]byte, 0, n+8)
	for len(b) < n {
		b = binary.LittleEndian.AppendUint64(b, r.rng.Uint64()&0x0f0f0f0f0f0f0f0f+0x6161616161616161)
	}
	return b[:n]
}

func (r *rotRun) newTxn(oids ...int) *rotTxn {
	txn := &rotTxn{meta: raidstorage.Meta{User: r.letters(8), Description: r.letters(40)}}
	if r.oneIn(4) {
		txn.meta.Extension = []byte("\x80\x03}q\x00X\x01\x00\x00\x00kq\x01K\x01s.")
	}
	for _, n := range slices.Sorted(slices.Values(oids)) {
		w := rotWrite{oid: raidstorage.OID(n)}
		current, err := raidstorage.Load(r.ctx, r.model, w.oid)
		switch w.serial = current.Serial; {
		case n == 0:
			w.data = []byte(storagetest.Pickled("root", 1, 2, 3, 4, 5, rotReachable))
		case n <= rotBlobs && r.oneIn(500):
			w.data, w.blob = []byte(rotBlobRecord), r.letters(3<<20) // each MiB has a sum
		case n <= rotBlobs:
			w.data, w.blob = []byte(rotBlobRecord), r.letters(9000)
		case n > rotReachable && err == nil && r.oneIn(5):
		default:
			w.data = []byte(storagetest.Pickled(string(r.letters(r.scale * rotPick(r, 1, 2, 2, 6)))))
		}
		if history, _ := r.model.History(r.ctx, w.oid, 1); err != nil && len(history) > 0 {
			continue // it was deleted
		}
		txn.writes = append(txn.writes, w)
	}
	return txn
}

// apply commits txn. The first storage chooses the tid.
func (r *rotRun) apply(txn *rotTxn, s raidstorage.Storage) error {
	tid, err := raidstorage.Update(r.ctx, s, txn.meta, func(t raidstorage.Txn) (err error) {
		if txn.undo != 0 {
			return raidstorage.Undo(r.ctx, t, txn.undo)
		}
		for _, w := range txn.writes {
			switch {
			case err != nil:
			case w.blob != nil:
				err = raidstorage.StoreBlob(r.ctx, t, w.oid, w.serial, w.data, bytes.NewReader(w.blob))
			case w.data != nil:
				err = t.Store(r.ctx, w.oid, w.serial, w.data)
			default:
				err = t.Delete(r.ctx, w.oid, w.serial)
			}
		}
		return err
	})
	txn.meta.TID = tid
	return err
}

func (r *rotRun) acknowledge(txn *rotTxn) {
	r.must("commit to the model", r.apply(txn, r.model))
	r.tids, r.modelLog = append(r.tids, txn.meta.TID), nil
}

// commit makes n commits or undos, each in all the storages.
func (r *rotRun) commit(n int, to ...raidstorage.Storage) {
	r.note("%d commits", n)
	for range n {
		time.Sleep(time.Millisecond) // spreads the tids
		oids := r.rng.Perm(rotObjects)[:1+r.rng.IntN(3)]
		if len(r.tids) == 0 {
			oids = r.rng.Perm(rotReachable + 1)
		} else if r.oneIn(4) {
			r.undoIn(to...)
			continue
		}
		txn := r.newTxn(oids...)
		for _, s := range to {
			r.must("commit", r.apply(txn, s))
		}
		r.acknowledge(txn)
	}
}

func (r *rotRun) undo() { r.undoIn(r.m) }

func (r *rotRun) undoIn(to ...raidstorage.Storage) {
	if len(r.tids) < 2 {
		return
	}
	txn := r.newTxn()
	txn.undo = rotPick(r, r.tids[max(1, len(r.tids)-3):]...)
	if blobundo.Check(r.ctx, r.model, r.tids[len(r.tids)-1], []raidstorage.TID{txn.undo}) != nil {
		return // only a mirror refuses it
	}
	r.note("undo %v", txn.undo)
	for _, s := range to {
		err := r.apply(txn, s)
		if _, refused := errors.AsType[*storage.UndoError](err); refused && r.apply(txn, r.model) != nil {
			return
		}
		r.must("undo", err)
	}
	r.acknowledge(txn)
}

// work commits to the mirror, in sequence or concurrently.
func (r *rotRun) work() {
	if r.oneIn(2) {
		r.commit(1+r.rng.IntN(5), r.m)
		return
	}
	txns := make([]*rotTxn, 2+r.rng.IntN(6))
	r.note("%d concurrent commits", len(txns))
	errs := make([]error, len(txns))
	var committers sync.WaitGroup
	for i, oid := range r.rng.Perm(rotObjects)[:len(txns)] {
		txns[i] = r.newTxn(oid)
		committers.Go(func() { errs[i] = r.apply(txns[i], r.m) })
	}
	committers.Wait()
	r.must("concurrent commits", errors.Join(errs...))
	slices.SortFunc(txns, func(a, b *rotTxn) int { return cmp.Compare(a.meta.TID, b.meta.TID) })
	for _, txn := range txns {
		r.acknowledge(txn)
	}
}

func (r *rotRun) pack() {
	r.awaitOptimal()
	r.packIn(r.m)
}

func (r *rotRun) packIn(all ...raidstorage.Storage) {
	if len(r.tids) < 3 {
		return
	}
	rest := r.tids[1+r.rng.IntN(len(r.tids)-2):]
	if r.m == nil && !r.storesReachable(rest[0]) {
		return // another program would remove that transaction, and a mirror that knows it would then refuse to start
	}
	r.tids = rest
	r.packWith(raidstorage.PackOptions{Through: r.tids[0], GC: r.oneIn(2)}, all...)
}

func (r *rotRun) storesReachable(tid raidstorage.TID) bool {
	txns, err := storagetest.LogRange(r.ctx, r.model, tid, tid)
	r.must("read the model", err)
	return slices.ContainsFunc(txns[0].Records, func(rec storagetest.LogRecord) bool { return rec.OID <= rotReachable })
}

func (r *rotRun) packWith(opts raidstorage.PackOptions, all ...raidstorage.Storage) {
	r.modelLog = nil
	r.note("pack through %v, GC %v", opts.Through, opts.GC)
	for _, s := range all {
		err := s.(storage.Packer).Pack(r.ctx, opts)
		if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok && corrupt.Storage == r.file(r.victim) {
			r.note("the pack must wait for a resync: %v", err)
			r.settle()
			defer r.packWith(opts, r.m) // another backend may be packed already, and a second pack finds more garbage
			err = r.m.Pack(r.ctx, opts)
		}
		r.must("pack", err)
	}
	if opts.Decided = r.m != nil; opts.Decided && opts.GC { // as a mirror packs its backends, which keeps fewer revisions than Python
		garbage, err := r.model.FindGarbage(r.ctx, opts.Through, func(context.Context) error { return nil })
		r.must("find the model's garbage", err)
		opts.Garbage = garbage
	}
	r.must("pack the model", r.model.Pack(r.ctx, opts))
}

// fill adds an empty backend. If there is no damage, it may then remove the oldest.
func (r *rotRun) fill() {
	name := string(r.names[len(r.names)-1][0] + 1)
	if asBytes := r.seed%2 == 0; asBytes {
		txn := r.newTxn(rotReachable)
		txn.writes[0].data = []byte(storagetest.Pickled(strings.Repeat("x", limits.MinByteCopy-1)))
		r.must("commit", r.apply(txn, r.m))
		r.acknowledge(txn)
	}
	r.note("fill %s", name)
	r.must("mkdir", os.Mkdir(filepath.Join(r.dir, name), 0o700))
	r.must("add", r.m.Add(r.ctx, r.backend(name)))
	r.names = append(r.names, name)
	r.awaitOptimal()
	if r.victim == "" && !r.oneIn(3) {
		r.note("remove %s", r.names[0])
		r.must("remove", r.m.Remove(r.ctx, r.names[0]))
		r.names = r.names[1:]
	}
}

func (r *rotRun) restart() {
	r.stop()
	r.start()
}

// snapshot returns a function that gives files their present contents again, or removes them.
func (r *rotRun) snapshot(paths ...string) (restore func()) {
	saved := make(map[string][]byte)
	for _, path := range paths {
		if data, err := os.ReadFile(path); !errors.Is(err, fs.ErrNotExist) {
			r.must("snapshot", err)
			saved[path] = data
		}
	}
	return func() {
		for _, path := range paths {
			if data, existed := saved[path]; existed {
				r.must("restore", os.WriteFile(path, data, 0o600))
			} else {
				r.must("restore", os.RemoveAll(path))
			}
		}
	}
}

// kill stops the idle mirror, and reverts what it writes while it closes.
func (r *rotRun) kill() {
	r.note("crash")
	if r.victim != "" {
		time.Sleep(11 * time.Second) // the guarantees exclude damage to the last 10 s before a crash
	}
	synctest.Wait()
	paths, err := filepath.Glob(filepath.Join(r.cfg.StateDir, "*"))
	r.must("list the state", err)
	for _, name := range r.names {
		paths = append(paths, r.file(name), r.file(name)+".index", r.logSums(name))
	}
	restore := r.snapshot(paths...)
	r.stop()
	restore()
}

func (r *rotRun) crash() {
	r.kill()
	r.start()
}

// loseState removes the state directory of the running mirror, and probes it as the server does.
func (r *rotRun) loseState() {
	r.note("the state directory is lost")
	synctest.Wait()
	r.must("remove the state", os.RemoveAll(r.cfg.StateDir))
	book, _ := r.m.Notebook()
	_, err := book.ReadNote(r.ctx, "probe")
	r.must("recreate the state", err)
}

// powerCut is a crash that also loses the latest sums of blobs, which are written without fsync.
func (r *rotRun) powerCut() {
	restore := r.snapshot(r.blobSums(rotPick(r, r.names...)))
	r.work()
	r.kill()
	r.note("the latest sums of blobs are lost")
	restore()
	r.start()
	r.settle()
}

// elsewhere changes the files as a program does that knows nothing of sums. With NoSync, a file storage
// writes the same bytes as Python, and with Sync the same as version 0.6.0.
func (r *rotRun) elsewhere(change func(...raidstorage.Storage)) {
	durability := rotPick(r, filestorage.NoSync, filestorage.Sync)
	r.note("another program opens the files; Python: %v", durability == filestorage.NoSync)
	var all []raidstorage.Storage
	for _, name := range r.names {
		defer r.snapshot(r.logSums(name), r.blobSums(name))()
		s, err := filestorage.Open(r.ctx, r.file(name), filestorage.Options{BlobDir: r.blobDir(name), Durability: durability})
		r.must(fmt.Sprint("open ", name), err)
		defer s.Close()
		all = append(all, s)
	}
	change(all...)
}

func (r *rotRun) commitElsewhere(n int) {
	r.elsewhere(func(all ...raidstorage.Storage) { r.commit(n, all...) })
}

func (r *rotRun) foreignAppend() {
	r.stop()
	before := len(r.tids)
	r.commitElsewhere(1 + r.rng.IntN(5))
	if r.start(); len(r.tids) > before {
		r.adopt()
	}
}

func (r *rotRun) foreignPack() {
	r.stop()
	r.elsewhere(func(all ...raidstorage.Storage) {
		r.packIn(all...)
		r.commit(r.rng.IntN(8), all...) // the file may outgrow its old size
	})
	r.start()
	r.settle()
}
