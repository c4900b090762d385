package zeoclient

import (
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Pack implements [storage.Packer] by running the server's own pack.
// In the ZEO protocol, garbage collection is a server setting. Pack therefore
// returns a [*storage.UnsupportedError] if opts.GC is false, because the server
// would collect garbage anyway, unless [Options.NoPackGC] is set. It returns the
// same error if opts.Decided is set.
//
// The server takes a time, which is slightly less precise than a tid.
// Transactions up to half a microsecond after opts.Through may be treated as
// preceding it. A zeoraid server refuses a time in the future, except
// [storage.MaxTID], unless its last transaction is dated in the future too.
//
// Pack blocks until the server has finished or ctx is done. Canceling ctx does
// not stop the pack on the server.
func (s *Storage) Pack(ctx context.Context, opts storage.PackOptions) error {
	if err := argcheck.PackTime(ctx, s, opts); err != nil {
		return err
	}
	leave, c, err := s.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	method, args := zeowire.Pack, []zeowire.Value{zeowire.Float(packTime(opts.Through)), zeowire.Bool(true)}
	relaysNoGC := s.opts.tap != nil && !opts.GC // a gateway, whose own client has NoPackGC
	switch {
	case opts.Decided:
		return &storage.UnsupportedError{Storage: s.Name(), Capability: "GarbageFinder"}
	case c.info.packWithoutGC && (s.opts.NoPackGC || relaysNoGC):
		method, args = zeowire.PackWithoutGC, args[:1]
	case !opts.GC && !s.opts.NoPackGC:
		return &storage.UnsupportedError{Storage: s.Name(), Capability: "Packer without garbage collection"}
	}
	k := c.newCall(method, nil)
	k.onReply = func(error) { s.cache.clear() }
	k.persistent = true // even a late reply must clear the cache
	if err := c.start(ctx, k, args...); err != nil {
		return err
	}
	err = c.mapError(k.name, c.waitLong(ctx, k))
	if e, ok := errors.AsType[*ServerError](err); ok && strings.Contains(e.State, "Already packing") {
		return &storage.BusyError{Op: "pack", Holder: "pack started by another client (such as zeopack)", Since: time.Now()}
	}
	return err
}

// packTime returns the earliest Python timestamp that every server converts to a tid not before
// through. Servers round differently, so it aims at the tid after through.
func packTime(through storage.TID) float64 {
	through++
	at := through.Time()
	t := float64(at.Unix()) + float64(at.Nanosecond())/1e9
	const minStep = 1e-9 // floats are far denser than tids around 1970
	for stamp(t) >= through {
		t = min(math.Nextafter(t, math.Inf(-1)), t-minStep)
	}
	for stamp(t) < through {
		t = max(math.Nextafter(t, math.Inf(1)), t+minStep)
	}
	return t
}

// stamp converts a pack time to a tid as ZODB does: whole minutes, plus the seconds as a float.
func stamp(t float64) storage.TID {
	minute := time.Unix(int64(math.Floor(t)), 0).UTC().Truncate(time.Minute)
	const unit = 60.0 / 65536 / 65536
	seconds := math.Mod(t, 60)
	if seconds < 0 {
		seconds += 60 // Python's modulo is positive before 1970 too
	}
	return storage.TIDFromTime(minute) + storage.TID(seconds/unit)
}
