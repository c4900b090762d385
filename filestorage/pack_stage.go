package filestorage

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// A staged pack is a pack (see pack.go) that pauses before step 4. Data.fs.pack is then nearly
// complete, but the next open would still remove it. Switch performs steps 4 to 6. End performs
// step 7, or removes Data.fs.pack. Relinked repeats steps 1 and 2 for the garbage alone, to find
// the garbage objects that later transactions refer to.

// stagedPack implements storage.StagedPack. It holds the pack lock from StagePack until release.
type stagedPack struct {
	s        *Storage
	opts     storage.PackOptions
	start    time.Time
	p        *packer       // nil if the storage has no objects
	copy     *packCopy     // nil unless p has written a new file
	finder   *relinkFinder // nil if there is no garbage
	caughtUp bool          // whether CatchUp has succeeded
	done     bool          // whether Switch has succeeded, perhaps with nothing to do
	ended    bool
}

// StagePack prepares a pack without switching to the packed file. It implements
// [storage.StagedPacker]. It returns a [*storage.InvalidError] if opts.Decided is not
// set.
func (s *Storage) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	if !opts.Decided {
		return nil, &storage.InvalidError{Op: "stage pack", Reason: "the garbage set has not been decided (PackOptions.Decided)"}
	}
	if _, err := s.enterPack(ctx); err != nil {
		return nil, err
	}
	defer s.calls.Done() // s.packs.lock stays held
	t := &stagedPack{s: s, opts: opts, start: time.Now()}
	s.packs.staged = t
	if err := t.stage(ctx); err != nil {
		t.release()
		return nil, err
	}
	return t, nil
}

// stage performs steps 1 to 3.
func (t *stagedPack) stage(ctx context.Context) (err error) {
	if t.p, err = t.s.startPack(ctx, t.opts); t.p == nil || err != nil {
		return err
	}
	sel, err := t.p.selectRecords()
	if sel != nil && err == nil {
		t.finder = newRelinkFinder(sel) // before the copy consumes sel.cur
		t.copy, err = t.p.copyAll(sel)
	}
	if err != nil {
		return t.p.explain(err)
	}
	if t.copy == nil {
		t.p.discard()
	}
	return nil
}

// enter begins a call that Close waits for.
func (t *stagedPack) enter(ctx context.Context) (leave func(), err error) {
	if err := t.s.enterContext(ctx); err != nil {
		return nil, err
	}
	if t.ended {
		t.s.calls.Done()
		return nil, &storage.InvalidError{Op: "staged pack", Reason: "the pack has already ended"}
	}
	if t.copy != nil {
		t.p.in.beginCall(ctx)
	}
	return t.s.calls.Done, nil
}

// Relinked implements storage.StagedPack.
func (t *stagedPack) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	leave, err := t.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if t.finder == nil {
		return nil, decide(ctx)
	}
	t.finder.in.beginCall(ctx)
	if err := t.finder.find(after, decide); err != nil {
		return nil, t.finder.in.explain(err)
	}
	return t.finder.linked(t.opts.Garbage), nil
}

// CatchUp implements storage.StagedPack.
func (t *stagedPack) CatchUp(ctx context.Context) error {
	leave, err := t.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if t.copy == nil {
		return nil
	}
	return t.catchUp()
}

func (t *stagedPack) catchUp() error {
	if _, err := t.copy.catchUp(); err != nil { // a pack with decided garbage never restarts
		return t.p.explain(err)
	}
	t.caughtUp = true
	return nil
}

// Switch implements storage.StagedPack. It returns a *storage.TIDOrderError if TruncateAfter has
// removed transactions in the meantime.
func (t *stagedPack) Switch(ctx context.Context) error {
	leave, err := t.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if t.copy != nil {
		defer t.p.in.suspendPacing()() // the caller blocks commits
		if !t.caughtUp {
			if err := t.catchUp(); err != nil {
				return err
			}
		}
		if _, err := t.p.switchOver(t.copy); err != nil {
			return t.p.explain(err)
		}
		t.s.log.Info("packed", "backend", t.s.path, "tid", t.opts.Through, "garbage", len(t.opts.Garbage), "outcome", t.p.outcome,
			"bytes_before", t.p.in.size, "bytes", t.p.after, "duration", time.Since(t.start), "commits_waited", t.p.locked)
	}
	t.done = true
	return nil
}

// End implements storage.StagedPack.
func (t *stagedPack) End(ctx context.Context) error {
	if t.s.enter() != nil { // Close releases the pack
		return nil
	}
	defer t.s.calls.Done()
	if t.ended {
		return nil
	}
	var err error
	if t.p != nil && (t.done || t.p.out.Installed()) {
		t.p.in.beginCall(ctx)
		err = t.p.cleanUp(progress.StepOf(ctx))
	}
	t.release()
	return err
}

// release frees the pack's resources. It runs within a call or in Close.
func (t *stagedPack) release() {
	t.ended = true
	if t.p != nil {
		t.p.discard()
		t.p.in.close()
	}
	t.s.packs.staged = nil
	<-t.s.packs.lock
}

// relinkFinder finds later references to the garbage of a staged pack. Its index holds only the garbage.
type relinkFinder struct{ garbageFinder }

// newRelinkFinder returns nil if sel has no garbage.
func newRelinkFinder(sel *packSelection) *relinkFinder {
	req := sel.in.req
	if len(req.garbage) == 0 {
		return nil
	}
	scan := &packScan{packPos: sel.packPos, cur: oidindex.New()}
	for _, oid := range req.garbage {
		if pos := sel.cur.Get(oid); pos != 0 {
			scan.cur.Set(oid, pos)
		}
	}
	in := sel.in.fork(packRequest{purpose: toFindGarbage, through: req.through, gc: true}, sel.packPos)
	f := &relinkFinder{garbageFinder{newPackSelection(in, scan)}}
	f.startSearch()
	return f
}

// find reads the transactions later than after, and calls decide unless they refer to garbage.
func (f *relinkFinder) find(after storage.TID, decide func(context.Context) error) error {
	if f.in.end == f.packPos { // first call
		if err := f.skipThrough(after); err != nil {
			return err
		}
	}
	f.search.noPass = false
	if err := f.catchUp(); err != nil {
		return err
	}
	if err := f.readUpTo(f.in.stableEnd()); err != nil {
		return err
	}
	if f.anyLinked() {
		return nil
	}
	return f.decideAndReadRest(decide)
}

// skipThrough moves the end of the known part to the first transaction after the pack time that is later than tid.
func (f *relinkFinder) skipThrough(tid storage.TID) error {
	f.in.grow(f.in.stableEnd())
	pos := f.packPos
	if f.in.src.order.Load() == nil {
		r, err := f.in.s.newLogReader(f.in.ctx)
		if err != nil {
			return err
		}
		defer r.close()
		found, err := r.find(tid)
		if err != nil {
			return err
		}
		pos = max(pos, min(found, f.in.end))
	}
	pos, err := f.in.transactions(pos, f.in.end, func(h datafs.TxnHeader) (bool, error) { return h.TID <= tid, nil })
	if err != nil {
		pos = f.packPos
	}
	f.in.grow(pos)
	return err
}

// anyLinked reports whether any garbage is referenced again.
func (f *relinkFinder) anyLinked() bool {
	for oid := range f.repeated {
		if f.cur.Get(oid) != 0 {
			return true
		}
	}
	return f.marks.Len() > 0
}

// linked returns the objects in garbage that are referenced again, in the same order.
func (f *relinkFinder) linked(garbage []storage.OID) (oids []storage.OID) {
	if !f.anyLinked() {
		return nil // commits are blocked, and must not wait for a walk over the garbage
	}
	for _, oid := range garbage {
		if f.cur.Get(oid) != 0 && (f.marks.Has(oid) || f.repeated[oid]) {
			oids = append(oids, oid)
		}
	}
	return oids
}
