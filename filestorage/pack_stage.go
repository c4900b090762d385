package filestorage

import (
	"context"
	"errors"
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
	p        *packer // nil if the storage has no objects
	finder   *packer // finds relinked garbage; nil if there is no garbage
	ready    bool    // whether p has written a new file
	caughtUp bool    // whether CatchUp has succeeded
	done     bool    // whether Switch has succeeded, perhaps with nothing to do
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

func (t *stagedPack) stage(ctx context.Context) error {
	p, err := t.s.resumePack(ctx, t.opts)
	if p == nil || err != nil {
		return err
	}
	t.p, p.rollbacks = p, t.s.ownsBlobDir()
	nothing, err := p.read()
	if err == nil && !nothing {
		t.finder = p.garbageFinder()
		nothing, err = p.copyAll()
	}
	if err != nil {
		return p.explain(err)
	}
	if nothing {
		p.discard()
	}
	t.ready = !nothing
	return nil
}

// garbageFinder returns a packer that finds later references to p's garbage. Its index holds only
// the garbage.
func (p *packer) garbageFinder() *packer {
	if len(p.garbage) == 0 {
		return nil
	}
	f := &packer{
		s: p.s, ctx: p.ctx, through: p.through, gc: true, finding: true, src: p.src, f: p.f, truncations: p.truncations, last: p.last,
		packPos: p.packPos, cur: oidindex.New(), kept: make(map[int64]int64), repeated: make(map[storage.OID]bool),
		w: datafs.Window{File: p.f, Buf: make([]byte, packBuffer)}, earlier: datafs.Window{File: p.f, Grows: true},
	}
	for _, oid := range p.garbage {
		if pos := p.cur.Get(oid); pos != 0 {
			f.cur.Set(oid, pos)
		}
	}
	f.marks = oidindex.NewMarks(f.cur)
	f.grow(p.packPos)
	return f
}

// enter begins a call that Close waits for. p is nil if there is nothing to pack.
func (t *stagedPack) enter(ctx context.Context) (p *packer, leave func(), err error) {
	if err := t.s.enterContext(ctx); err != nil {
		return nil, nil, err
	}
	if t.ended {
		t.s.calls.Done()
		return nil, nil, &storage.InvalidError{Op: "staged pack", Reason: "the pack has already ended"}
	}
	if t.ready {
		p = t.p
		p.ctx = ctx
	}
	return p, t.s.calls.Done, nil
}

// Relinked implements storage.StagedPack.
func (t *stagedPack) Relinked(ctx context.Context, after storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	_, leave, err := t.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if t.finder == nil {
		return nil, decide(ctx)
	}
	t.finder.ctx = ctx
	err = t.finder.findRelinked(after, decide)
	if failed, ok := errors.AsType[*decideError](err); ok {
		return nil, failed.err
	}
	if err != nil {
		return nil, t.finder.explain(err)
	}
	return t.finder.linked(t.opts.Garbage), nil
}

// findRelinked reads the transactions later than after, and calls decide unless they refer to
// garbage.
func (p *packer) findRelinked(after storage.TID, decide func(context.Context) error) error {
	read := func(to int64) error {
		from := p.end
		p.grow(to)
		if err := p.readLater(from); err != nil {
			return err
		}
		return p.markReachable()
	}
	if p.end == p.packPos { // first call
		if err := p.skipThrough(after); err != nil {
			return err
		}
	}
	p.search.noPass = false
	for range maxCatchUpRounds {
		now := p.stableEnd()
		little := now-p.end <= smallBacklog
		if err := read(now); err != nil {
			return err
		}
		if little {
			break
		}
	}
	if p.anyLinked() {
		return nil
	}
	p.search.noPass = true
	if err := decide(p.ctx); err != nil {
		return &decideError{err}
	}
	if err := read(p.stableEnd()); err != nil {
		return err
	}
	if p.s.truncations.Load() != p.truncations {
		return errTruncated
	}
	return nil
}

// skipThrough sets p.end to the first transaction after the pack time that is later than tid.
func (p *packer) skipThrough(tid storage.TID) error {
	p.grow(p.stableEnd())
	pos := p.packPos
	if p.src.order.Load() == nil {
		r, err := p.s.newLogReader(p.ctx)
		if err != nil {
			return err
		}
		defer r.close()
		found, err := r.find(tid)
		if err != nil {
			return err
		}
		pos = max(pos, min(found, p.end))
	}
	pos, err := p.transactions(pos, p.end, func(h datafs.TxnHeader) (bool, error) { return h.TID <= tid, nil })
	if err != nil {
		pos = p.packPos
	}
	p.grow(pos)
	return err
}

// anyLinked reports whether any garbage is referenced again.
func (p *packer) anyLinked() bool {
	for oid := range p.repeated {
		if p.cur.Get(oid) != 0 {
			return true
		}
	}
	return p.marks.Len() > 0
}

// linked returns the objects in garbage that are referenced again, in the same order.
func (p *packer) linked(garbage []storage.OID) (oids []storage.OID) {
	if !p.anyLinked() {
		return nil // commits are blocked, and must not wait for a walk over the garbage
	}
	for _, oid := range garbage {
		if p.cur.Get(oid) != 0 && (p.marks.Has(oid) || p.repeated[oid]) {
			oids = append(oids, oid)
		}
	}
	return oids
}

// CatchUp implements storage.StagedPack.
func (t *stagedPack) CatchUp(ctx context.Context) error {
	p, leave, err := t.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if p == nil {
		return nil
	}
	return t.catchUp(p)
}

func (t *stagedPack) catchUp(p *packer) error {
	if _, err := p.catchUp(); err != nil { // a pack with decided garbage never restarts
		return p.explain(err)
	}
	t.caughtUp = true
	return nil
}

// Switch implements storage.StagedPack. It returns a *storage.TIDOrderError if TruncateAfter has
// removed transactions in the meantime.
func (t *stagedPack) Switch(ctx context.Context) error {
	p, leave, err := t.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if p != nil {
		if !t.caughtUp {
			if err := t.catchUp(p); err != nil {
				return err
			}
		}
		if _, err := p.switchOver(); err != nil {
			return p.explain(err)
		}
		t.s.log.Info("packed", "backend", t.s.path, "tid", t.opts.Through, "garbage", len(t.opts.Garbage), "outcome", p.outcome,
			"bytes_before", p.before, "bytes", p.after, "duration", time.Since(t.start), "commits_waited", p.locked)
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
	if t.ready && t.p.out.Installed() || t.done && t.p != nil {
		t.p.ctx, t.p.sweeping = ctx, progress.StepOf(ctx)
		err = t.p.cleanUp()
	}
	t.release()
	return err
}

// release frees the pack's resources. It runs within a call or in Close.
func (t *stagedPack) release() {
	t.ended = true
	if t.p != nil {
		t.p.discard()
		t.p.src.Unpin()
	}
	t.s.packs.staged = nil
	<-t.s.packs.lock
}
