package zeoserver

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// pack packs the storage to a time, with garbage collection like Python's FileStorage. Read-only
// clients may pack too, unless the configuration forbids it. The client chooses whether the reply
// waits for the pack; its other calls continue either way.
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
		c.auditRefusal(k.method, c.store.name, "read-only-pack is off")
		return zeowire.ReadOnlyError()
	}
	through, who := storage.TIDFromTime(timeOf(seconds)), c.caller(c.origin())
	if wait {
		return c.spawnInSlot(k, func() {
			if err := c.srv.pack(c.store, through, who); err != nil {
				k.fail(err)
				return
			}
			k.reply(zeowire.None())
		})
	}
	if err := c.srv.packInBackground(c.store, through, who); err != nil {
		c.auditRefusal(k.method, c.store.name, err.Error())
		return err
	}
	k.reply(zeowire.None())
	return nil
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
func (s *Server) pack(st *servedStorage, through storage.TID, who caller) (err error) {
	args := []any{"to", through.String(), "to_time", through.Time().Format(time.RFC3339)}
	s.audit(who, zeowire.Pack, st.name, "started", args...) // the server may not outlive the pack
	defer func() { s.auditEnd(who, zeowire.Pack, st.name, "failed", err, args...) }()
	p, err := storage.Can[storage.Packer](st.storage)
	if err != nil {
		return err
	}
	// Log filters match these two messages, which are older than the audit trail.
	s.cfg.Logger.Info("pack started", "storage", st.name, "tid", through.String())
	if err := p.Pack(gatewayproto.WithCaller(s.ctx, who.Caller), storage.PackOptions{Through: through, GC: true}); err != nil {
		return err
	}
	s.cfg.Logger.Info("pack finished", "storage", st.name, "tid", through.String())
	s.warnOfFutureTIDs(st, through)
	st.sendSize(st.size(s.ctx))
	return nil
}

// sendSize reports a size to all clients.
func (st *servedStorage) sendSize(objects, bytes int64) {
	info := sizeInfo(objects, bytes)
	for _, c := range st.publisher.allConns() {
		c.out.push(func(w *zeowire.Writer) error { return w.Message(info) })
	}
}

// warnOfFutureTIDs logs why a pack has kept all recent history, if the clock was once ahead. The ZEO protocol
// cannot report that to the client.
func (s *Server) warnOfFutureTIDs(st *servedStorage, through storage.TID) {
	const slack = 5 * time.Minute // tids are reserved in advance
	last, err := st.storage.LastTID(s.ctx)
	if err == nil && last > max(through, storage.TIDFromTime(time.Now().Add(slack))) {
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
		if err := s.pack(st, through, who); err != nil {
			s.cfg.Logger.Error("pack failed", "storage", st.name, "err", err)
		}
	})
	return nil
}
