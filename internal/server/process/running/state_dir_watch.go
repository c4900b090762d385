package running

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// The kinds of the warnings that the disk of the state directory hangs, and that the directory cannot be recreated.
const warningStateDirHung, warningStateDirLost = "state-dir-hung", "state-dir-lost"

// stateDirWatch keeps these warnings up to date. An idle mirror does not use the directory, and a
// commit reports it only after a longer timeout. Each probe also lets the mirror recreate it (rule F5).
type stateDirWatch struct {
	m     *raidstorage.Mirror
	dir   string
	guard *diskguard.Guard
	stop  func()
	lost  bool // at the last probe
}

// watchStateDir warns on m while dir is lost, or its disk does not respond within timeout, until the result is closed.
// Each probe reads the note of the referrers, and passes it to offer if it exists.
func watchStateDir(m *raidstorage.Mirror, dir string, idleTurns func() int, timeout time.Duration, offer func(json.RawMessage)) io.Closer {
	w := &stateDirWatch{m: m, dir: dir, guard: diskguard.New(dir)}
	w.stop = background.Go(context.Background(), func(ctx context.Context) {
		var idling limits.Idling
		for passed := false; ctx.Err() == nil; _ = backoff.Sleep(ctx, backoff.UntilTick(limits.CheckTurn)) {
			if passed && idling.Skips(begun(m), idleTurns()) {
				continue
			}
			referrers, err := w.probe(ctx, timeout)
			passed = err == nil
			if passed && referrers != nil {
				offer(referrers)
			}
			if ctx.Err() == nil {
				w.warn(err)
			}
		}
	})
	return w
}

func (w *stateDirWatch) probe(ctx context.Context, timeout time.Duration) (json.RawMessage, error) {
	return diskguard.Call(ctx, w.guard, timeout, func() (referrers json.RawMessage, err error) {
		// The next write reports faults other than a hang.
		_, _ = osfile.ReadUncached(filepath.Join(w.dir, "membership.json"), 1)
		if notes, ok := w.m.Notebook(); ok { // waits behind a write, which a frozen file system blocks
			referrers, err = notes.ReadNote(ctx, statekinds.Referrers)
		}
		return referrers, err
	}, nil)
}

func (w *stateDirWatch) warn(err error) {
	if hung, ok := errors.AsType[*diskguard.HungError](err); ok {
		w.m.SetWarning(raidstorage.Warning{Kind: warningStateDirHung, Message: "state directory: " + hung.Error(),
			Hint: "commits stop until the disk responds; loads continue"})
		return
	}
	w.m.ClearWarning(warningStateDirHung, "")
	if lost, ok := errors.AsType[*statedir.LostError](err); ok {
		w.lost = true
		w.m.SetWarning(raidstorage.Warning{Kind: warningStateDirLost, Message: lost.Problem(),
			Hint: "commits stop until this is corrected; do not restart the server; " + lost.Hint})
	} else if w.lost {
		w.lost = false
		w.m.ClearWarning(warningStateDirLost, "")
		for _, b := range w.m.Status().Backends { // their supervisors resume commits, but have backed off
			w.m.Retry(b.Name)
		}
	}
}

// Close implements io.Closer.
func (w *stateDirWatch) Close() error {
	w.stop()
	return nil
}
