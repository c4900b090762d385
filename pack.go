package raidstorage

// A pack of a mirror (docs/rules.md, K1-K9, V6). Pack does not commute with commits:
// what is garbage is decided once, at one position of the commit order, the cut.
//
//	wait      until no recovery runs; from here on none begins (V6)
//	find      a native backend (GarbageFinder) reads what is garbage at the pack
//	          time; commits go on until it has read nearly everything. If others would
//	          drop more the pack ends here, or begins anew (pack_kept.go)
//	cut       with the commit slot held: it reads the rest; the record is written,
//	          with the pack horizon, the lock and its holder, and all backends as
//	          unpacked; backends with a garbage collection of their own only (ZEO
//	          servers) are told to pack, and get Timeouts.PackSettle to begin (K3)
//	pack      commits go on; the native ones pack one after the other, each by the
//	          same set, the others meanwhile
//	          (this is for native backends that are not all StagedPackers; those prepare
//	          first, and switch at the cut, see pack_steps.go)
//	compare   the objects that all of them hold as of the cut (K4)
//	end       the record is written without the lock, and with those backends as
//	          unpacked that failed or were not there; those that lack an object
//	          which others have are degraded
//
// Invariants. While the record has the lock, or names a backend as unpacked that is
// in sync, the backends may hold different garbage and old revisions: then nobody is
// degraded for such a difference, a vote that they answer differently is refused, and
// so is every undo. From the cut on an undo at or before the pack horizon is refused,
// whatever a backend would still do (K5). The last transaction is never dropped: its
// records may be, but LastTID does not go back.
//
// Crash points. Before the record of the cut nothing has happened. After it each
// backend is packed or not, and none was compared; the next start takes the lock out of
// the record, leaves all backends marked as unpacked, and makes the pack again
// (pack_finish.go). A backend marked so is compared object by object when it is
// recovered (recovery_align.go).

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
)

var _ GarbageFinder = (*Mirror)(nil)

// FindGarbage implements [GarbageFinder] by delegating to one backend. It allows a mirror to
// be a backend of another mirror.
func (m *Mirror) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) (garbage []OID, err error) {
	if err := supports[GarbageFinder](m); err != nil {
		return nil, err
	}
	err = m.findAtOne(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) error {
		finder, err := Can[GarbageFinder](s.storage)
		if err == nil {
			garbage, err = finder.FindGarbage(ctx, through, decide)
		}
		return err
	})
	return garbage, err
}

// findAtOne has one backend find the garbage, and decide.
func (m *Mirror) findAtOne(ctx context.Context, through TID, decide func(context.Context) error,
	find func(s *session, through TID, decide func(context.Context) error) error) error {
	v := m.view.Load()
	switch {
	case v.closed:
		return ErrClosed
	case len(v.sessions) == 0:
		return &UnavailableError{Need: 1}
	}
	through = min(through, v.last)
	able, err := compare.EligibleFinders(ctx, m.env(), v.sessions, through, v.last)
	if err != nil {
		return err
	}
	ctx, last := context.WithCancel(ctx)
	defer last()
	return compare.TryFinders(ctx, m.env(), able, func(ctx context.Context, s *session) error {
		decided := false
		err := find(s, through, func(ctx context.Context) error {
			decided = true
			if err := decide(ctx); err != nil {
				return err
			}
			return mayDecide(m.view.Load(), s)
		})
		if decided {
			last() // the caller decides once: if this one has failed nobody else is asked
		}
		return err
	})
}

// Pack implements [Packer]. All in-sync backends remove the same data. A pack and a resync
// are mutually exclusive, and Pack waits for running resyncs unless opts.NoWait is set.
// Reads and commits continue during the pack, but undo is rejected. Progress is reported in
// [Status] and in events.
//
// The pack time is capped at the last transaction. If all in-sync backends were already
// packed to a later time, Pack does nothing.
//
// A backend whose pack fails stays in sync and is named in the returned error, which may
// combine several errors. A backend that afterwards lacks an object that the others have is
// degraded.
//
// Backends that determine their own garbage, such as ZEO servers, must not remove the last
// transaction entirely. If that transaction does not contain the root object, Pack may
// therefore commit the root object again, unchanged.
//
// Such backends may also remove more than a [GarbageFinder] does: objects that were
// unreachable at the pack time and that a later transaction references again (see
// [KeptFinder]). If a mirror has both kinds of backend and such objects exist, Pack first
// tries some later pack times, as far as opts.Through allows. If that does not help, it
// changes nothing and returns an [*InvalidError] that names the first such object.
func (m *Mirror) Pack(ctx context.Context, opts PackOptions) error {
	if m.view.Load().closed {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := supports[Packer](m); err != nil {
		return err
	}
	if opts.Decided {
		if err := supports[GarbageFinder](m); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	p := &packing{m: m, opts: opts, failed: make(map[*session]error)}
	err := p.run(ctx)
	if m.closing() {
		return ErrClosed
	}
	return err
}

// packing is one run of Pack. It belongs to one goroutine.
type packing struct {
	m       *Mirror
	opts    PackOptions
	through TID
	cut     TID
	garbage []OID
	decided bool       // garbage is known
	able    []*session // the native ones that know what could be reached at the pack time
	finder  *session   // who told what is garbage
	natives bool       // there are native backends
	mixed   bool       // there are both kinds
	tells   bool       // who finds the garbage must tell what others would drop besides (pack_kept.go)
	apart   bool       // they would, or may
	// before are the backends that an earlier pack up to lastHorizon has left unpacked.
	before      []string
	lastHorizon TID

	staged map[*session]*oneCall // what is made ready and not ended
	order  []*session            // the native ones, of staged packs
	found  TID                   // the last transaction when the garbage was found, of staged packs

	sessions []*session // in sync at the cut
	finders  []*session // the native ones of those, as a mirror may cease to be one
	others   sync.WaitGroup
	mu       sync.Mutex // guards failed while others run
	failed   map[*session]error
	told     time.Time
}

func (p *packing) run(ctx context.Context) error {
	m := p.m
	progress := &PackProgress{Phase: PackWaiting, Started: m.now(), Through: p.opts.Through, Garbage: -1}
	if err := m.exclusion.exclusive(ctx, progress, p.opts.NoWait); err != nil {
		return err
	}
	defer m.exclusion.end()
	if err := p.decide(ctx); err != nil || p.cut == 0 {
		return err
	}
	if p.staged == nil {
		p.packNatives(ctx)
	}
	p.endStaged(ctx)
	p.others.Wait()
	m.packs.end()
	c := p.compare(ctx)
	return p.end(ctx, c)
}

// attempt is decide for the pack time that is chosen now.
func (p *packing) attempt(ctx context.Context) error {
	m := p.m
	// Before anything is read: what is committed while that goes on counts as later.
	v, through := p.anchor(ctx)
	p.through = through
	sessions := v.sessions
	finders := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return !native(s) })
	p.natives, p.mixed = len(finders) > 0, len(finders) > 0 && len(finders) < len(sessions)
	p.tells = p.opts.GC && !p.opts.Decided && p.natives && (p.mixed || m.follows())
	p.garbage, p.finder, p.found, p.apart, p.staged, p.order = nil, nil, 0, false, nil, nil
	if p.through == 0 {
		return nil
	}
	p.progress(true, func(pp *PackProgress) { pp.Phase, pp.Through = PackFinding, p.through })
	if nothing, err := p.packedAlready(ctx, v, finders); nothing || err != nil {
		return err
	}
	if p.opts.Decided {
		p.garbage = p.opts.Garbage
	}
	if len(finders) > 0 && !slices.ContainsFunc(finders, func(s *session) bool { return !canStage(s) }) {
		return p.inTwoSteps(ctx, finders)
	}
	if p.opts.Decided || !p.opts.GC || len(finders) == 0 {
		p.decided = p.opts.Decided || !p.opts.GC
		if err := m.pipeline.lock(ctx); err != nil {
			return err
		}
		defer m.pipeline.unlock()
		return p.makeCut(ctx)
	}
	able, err := p.ableToTell()
	if err != nil {
		return err
	}
	return compare.TryFinders(ctx, p.m.env(), able, p.decideAt)
}

// native tells whether a backend packs by what another one has decided.
func native(s *session) bool {
	return Supports(s.storage, reflect.TypeFor[GarbageFinder]())
}

// decideAt finds the garbage at one backend. The commit slot is taken on the way and
// freed when the cut is made.
func (p *packing) decideAt(ctx context.Context, s *session) (err error) {
	m := p.m
	w := p.watchRest(ctx)
	defer w.close()
	decide := func() error {
		if err := w.blockCommits(); err != nil {
			return err
		}
		w.Arm() // commits wait now
		return mayDecide(m.view.Load(), s)
	}
	found, err := deadline.CallWithCallback(w.ctx, m.detached(m.tuned().Timeouts.Pack), decide,
		func(ctx context.Context, ask func(context.Context) error) (finding, error) {
			return p.find(ctx, s, ask)
		})
	if err = w.because(err); err != nil {
		return err
	}
	if s.dead.Load() {
		return fmt.Errorf("backend failed during the operation")
	}
	if err := p.takes(found); err != nil {
		return err
	}
	p.decided, p.finder = true, s
	return p.makeCut(ctx)
}
