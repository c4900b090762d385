package zeoserver

import (
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// pack packs the storage to a time, with garbage collection like Python's FileStorage. It also serves
// [zeowire.PackWithoutGC]. Read-only clients may pack too, unless the configuration forbids it. The client
// chooses whether the reply waits for the pack; its other calls continue either way.
func (c *conn) pack(k call, args *arguments) error {
	seconds, ok := args.at(0).Float()
	if !ok {
		args.typeError(0, "a time")
	}
	wait := true
	if len(args.items) > 1 {
		wait = args.bool(1)
	}
	if args.err != nil {
		return args.err
	}
	if c.readOnly && c.srv.cfg.RefuseReadOnlyPack {
		c.auditRefusal(zeowire.Pack, c.store.name, "read-only-pack is off")
		return zeowire.ReadOnlyError()
	}
	who := c.caller(c.origin())
	return c.spawnInSlot(k, func() {
		through, err := c.srv.packTime(c.store, timeOf(seconds))
		switch {
		case err != nil:
			c.auditRefusal(zeowire.Pack, c.store.name, err.Error())
		case wait:
			err = c.srv.pack(c.store, storage.PackOptions{Through: through, GC: k.method == zeowire.Pack}, who)
		default:
			err = c.startPack(through, seconds, who)
		}
		k.finish(zeowire.None(), err)
	})
}

// clientSkew is how far a client's clock may be ahead. ZODB's tests for storages pack to 10,000 s from now,
// and fake a clock that runs ahead. A smaller limit would save little: a client that means to keep a day
// or more loses most of it before its pack time reaches the present.
const clientSkew = 3 * time.Hour

// packTime returns the tid that a client's pack time stands for, and an error if that time is in the future.
func (s *Server) packTime(st *servedStorage, at time.Time) (storage.TID, error) {
	through, now := storage.TIDFromTime(at), s.cfg.Clock()
	// Package zeoclient sends this time for MaxTID, which asks for all history and comes from no clock.
	if at.Sub(storage.MaxTID.Time()).Abs() < time.Second {
		return through, nil
	}
	last, err := st.storage.LastTID(st.life.ctx)
	if err == nil && packtime.Refused(through, last, now.Add(clientSkew)) {
		err = fmt.Errorf("pack time %s UTC is in the future; check the clocks of the client and the server, whose time is %s UTC",
			at.UTC().Format(time.DateTime), now.UTC().Format(time.DateTime))
	}
	return through, err
}

// startPack starts a pack that the client does not wait for. A gateway leaves it to the leader, so that the
// client learns of a refusal even if the gateway shares its wrong clock.
func (c *conn) startPack(through storage.TID, seconds float64, who caller) error {
	s, st := c.srv, c.store
	if st.gateway != nil {
		switch forwarded, err := st.gateway.ForwardPack(gatewayproto.WithCaller(st.life.ctx, who.Caller), seconds); {
		case err != nil:
			s.auditEnd(who, zeowire.Pack, st.name, "failed", err, packAttrs(through)...)
			return err
		case forwarded:
			s.audit(who, zeowire.Pack, st.name, "forwarded", packAttrs(through)...)
			return nil
		}
	}
	err := s.packInBackground(st, through, who)
	if err != nil {
		c.auditRefusal(zeowire.Pack, st.name, err.Error())
	}
	return err
}

// packAttrs returns the attributes of a pack in the audit trail.
func packAttrs(through storage.TID) []any {
	return []any{"to", through.String(), "to_time", through.Time().Format(time.RFC3339)}
}

// timeOf converts a Python timestamp.
func timeOf(seconds float64) time.Time {
	const far = 1 << 37 // a few thousand years
	seconds = min(max(seconds, -far), far)
	whole := int64(seconds)
	return time.Unix(whole, int64((seconds-float64(whole))*1e9))
}

// pack packs a storage and sends the new size to its clients. It continues if the client
// disconnects, and is canceled when the server stops.
func (s *Server) pack(st *servedStorage, opts storage.PackOptions, who caller) (err error) {
	opts.GC = opts.GC && !s.cfg.NoPackGC
	through := opts.Through
	args := packAttrs(through)
	s.audit(who, zeowire.Pack, st.name, "started", args...) // the server may not outlive the pack
	defer func() { s.auditEnd(who, zeowire.Pack, st.name, "failed", err, args...) }()
	p, err := storage.Can[storage.Packer](st.storage)
	if err != nil || through == 0 { // a time before 1900 removes nothing, and a storage would take it for a missing one
		return err
	}
	// Log filters match these two messages, which are older than the audit trail.
	s.cfg.Logger.Info("pack started", "storage", st.name, "tid", through.String())
	if err := p.Pack(gatewayproto.WithCaller(st.life.ctx, who.Caller), opts); err != nil {
		return err
	}
	s.cfg.Logger.Info("pack finished", "storage", st.name, "tid", through.String())
	s.warnOfFutureTIDs(st, through)
	st.sendSize(st.size(st.life.ctx))
	return nil
}

// sendSize reports a size to all clients.
func (st *servedStorage) sendSize(objects, bytes int64) {
	st.sizes.mu.Lock()
	st.sizes.known = [2]int64{objects, bytes} // or the next commit could report the old size
	st.sizes.mu.Unlock()
	info := sizeInfo(objects, bytes)
	for _, c := range st.publisher.allConns() {
		c.out.push(func(w *zeowire.Writer) error { return w.Message(info) })
	}
}

// warnOfFutureTIDs logs why a pack has kept all recent history, if the clock was once ahead. The ZEO protocol
// cannot report that to the client.
func (s *Server) warnOfFutureTIDs(st *servedStorage, through storage.TID) {
	last, err := st.storage.LastTID(st.life.ctx)
	if err == nil && last > through && packtime.Ahead(last, s.cfg.Clock()) {
		s.cfg.Logger.Warn("pack kept transactions dated in the future", "storage", st.name, "last_tid", last.String(), "last_time", last.Time().Format(time.RFC3339Nano),
			"hint", "a clock was ahead in the past, and transaction ids never decrease; pack to last_time or later, as a negative zeopack -d does. "+
				"This previews dropping all history: "+cmdline.Build("pack", "-to", last.String(), "-dry-run"))
	}
}

// packInBackground packs in a goroutine that Close waits for.
func (s *Server) packInBackground(st *servedStorage, through storage.TID, who caller) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return errServerClosed
	}
	if s.packs >= maxPacks {
		return storageError(errTooManyPacks)
	}
	s.packs++
	s.group.Go(func() {
		defer func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.packs--
		}()
		if err := s.pack(st, storage.PackOptions{Through: through, GC: true}, who); err != nil {
			s.cfg.Logger.Error("pack failed", "storage", st.name, "err", err)
		}
	})
	return nil
}
