package jobs

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

const (
	// warningStateDir is the kind of the warning that the disk of the state directory hangs.
	warningStateDir = "state-dir-hung"
	stateDirPoll    = 2 * time.Second
)

// stateDirWatch keeps warningStateDir up to date. An idle mirror does not use the directory, and a
// commit reports it only after a longer timeout.
type stateDirWatch struct{ stop func() }

// WatchStateDir warns on m while the disk of dir does not respond within timeout, until the result is closed.
func WatchStateDir(m *raidstorage.Mirror, dir string, timeout time.Duration) io.Closer {
	guard := diskguard.New(dir)
	stop := background.Go(context.Background(), func(ctx context.Context) {
		probe := func() error {
			// The next write reports faults other than a hang.
			_, _ = osfile.ReadUncached(filepath.Join(dir, "membership.json"), 1)
			if notes, ok := m.Notebook(); ok { // waits behind a write, which a frozen file system blocks
				_, _ = notes.ReadNote(ctx, "probe")
			}
			return nil
		}
		for backoff.Sleep(ctx, stateDirPoll) == nil {
			if hung, ok := errors.AsType[*diskguard.HungError](guard.Do(ctx, timeout, probe)); ok {
				m.SetWarning(raidstorage.Warning{Kind: warningStateDir, Message: "state directory: " + hung.Error(),
					Hint: "commits stop until the disk responds; loads continue"})
			} else if ctx.Err() == nil {
				m.ClearWarning(warningStateDir, "")
			}
		}
	})
	return &stateDirWatch{stop}
}

// Close implements io.Closer.
func (w *stateDirWatch) Close() error {
	w.stop()
	return nil
}
