package config

import (
	"context"
	"errors"
	"path/filepath"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/diskguard"
	"github.com/zeoraid/raidstorage/internal/osfile"
)

const (
	// warningStateDir is the kind of the warning that the disk of the state directory hangs.
	warningStateDir = "state-dir-hung"
	stateDirPoll    = 2 * time.Second
)

// stateDirWatch keeps warningStateDir up to date. An idle mirror does not use the directory, and a
// commit reports it only after a longer timeout.
type stateDirWatch struct {
	stop context.CancelFunc
	loop sync.WaitGroup
}

func watchStateDir(m *raidstorage.Mirror, dir string) *stateDirWatch {
	ctx, stop := context.WithCancel(context.Background())
	w, guard := &stateDirWatch{stop: stop}, diskguard.New(dir)
	probe := func() error {
		// The next write reports faults other than a hang.
		_, _ = osfile.ReadUncached(filepath.Join(dir, "membership.json"), 1)
		if notes, ok := m.Notebook(); ok { // waits behind a write, which a frozen file system blocks
			_, _ = notes.ReadNote(ctx, "probe")
		}
		return nil
	}
	w.loop.Go(func() {
		for backoff.Sleep(ctx, stateDirPoll) == nil {
			if hung, ok := errors.AsType[*diskguard.HungError](guard.Do(ctx, diskTimeout, probe)); ok {
				m.SetWarning(raidstorage.Warning{Kind: warningStateDir, Message: "state directory: " + hung.Error(),
					Hint: "commits stop until the disk responds; loads continue"})
			} else if ctx.Err() == nil {
				m.ClearWarning(warningStateDir, "")
			}
		}
	})
	return w
}

// Close implements io.Closer.
func (w *stateDirWatch) Close() error {
	w.stop()
	w.loop.Wait()
	return nil
}
