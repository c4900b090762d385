package raidstorage

import (
	"errors"
	"log/slog"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

// An attempt to make a pack again may remove the old file that the last pack has kept, and fills the
// disk until it fails. So where that is why it failed, or where it would fail in the same way, the next ones
// are far apart: the first after longPause, the later ones after up to longestPause.
const (
	longPause    = 10 * time.Minute
	longestPause = 6 * time.Hour
)

// finishPack makes a pack again that the record says was not finished, because the
// process died: only then is it known that the backends hold the same objects, and
// those that are recovered can be packed as the others. It ends when a pack has come to
// its end, or the mirror closes.
func (m *Mirror) finishPack() {
	attempts, warned := m.newBackoff(), false
	for m.ctx.Err() == nil {
		u := m.unfinished()
		if u == nil {
			return
		}
		err := m.Pack(m.ctx, PackOptions{Through: u.Through, GC: u.GC})
		switch {
		case m.closing():
			return
		case m.unfinished() == nil:
			m.cfg.Logger.Info("interrupted pack was rerun", "tid", u.Through, "err", err)
			return
		case err == nil, isA[*apartError](err), errors.Is(err, errors.ErrUnsupported):
			m.cfg.Logger.Warn("cannot rerun interrupted pack; run pack manually", "tid", u.Through, "err", err)
			return
		}
		pause, level := m.packPause(&attempts, err), slog.LevelInfo
		if !warned && pause >= longPause {
			warned, level = true, slog.LevelWarn
		}
		m.cfg.Logger.Log(m.ctx, level, "cannot rerun interrupted pack yet; will retry", "tid", u.Through, "next_attempt", pause, "err", err,
			"hint", "wait, or fix the cause and run pack manually")
		if backoff.Sleep(m.ctx, pause) != nil {
			return
		}
	}
}

// packPause returns how long to wait after a pack that failed with err.
func (m *Mirror) packPause(attempts *backoff.Backoff, err error) time.Duration {
	attempts.Min, attempts.Max = m.cfg.RetryMin, max(m.cfg.RetryMax, longestPause)
	switch {
	case isFull(err), isA[*CorruptError](err):
		attempts.Min = longPause
	case isA[*UnavailableError](err), isA[*BusyError](err): // nothing was tried
		attempts.Max = m.cfg.RetryMax
	}
	return attempts.Next()
}

// isFull tells whether a backend had no room.
func isFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

func (m *Mirror) unfinished() *UnfinishedPack { return m.ledger.current().Unfinished }
