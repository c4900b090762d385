package jobs

// With restore-if-missing, a server that was only stopped may have been replaced without an operator.
// If it committed again, clients would write to two databases (rule O7). The archive is no lease,
// though: only a start looks for a successor, and an archive that does not answer blocks nothing.

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
)

// successorTimeout is how long a start waits for the archives.
const successorTimeout = 3 * time.Second

// findSuccessor blocks commits if the archive of r shows that another mirror has replaced this one.
func (s *BackupSet) findSuccessor(ctx context.Context, r *backupRunner, logger *slog.Logger) {
	defer close(r.checked)
	ctx, cancel := context.WithDeadline(ctx, r.checkUntil)
	defer cancel()
	o, err := r.ownership(ctx)
	if err != nil || ctx.Err() != nil {
		logger.Warn("cannot check whether this server has been replaced", "err", err)
		return
	}
	if !o.Replaced(s.source.ID) {
		return
	}
	replaced := fmt.Errorf("backup %s: this mirror has been replaced by mirror %q on host %q", r.cfg.Name, o.ID, o.Host)
	logger.Error("server has been replaced; commits are blocked", "err", replaced)
	s.mu.Lock()
	r.replaced = replaced
	s.mu.Unlock()
	s.Refresh()
}

func (r *backupRunner) ownership(ctx context.Context) (archive.Ownership, error) {
	opts, err := r.cfg.Options()
	if err != nil {
		return archive.Ownership{}, err
	}
	a, err := archive.Open(ctx, r.cfg.Store, opts)
	if err != nil {
		return archive.Ownership{}, err
	}
	return a.Ownership(ctx)
}

// AwaitSuccessorChecks returns when each findSuccessor has ended or is overdue.
func (s *BackupSet) AwaitSuccessorChecks() {
	s.mu.Lock()
	runners := slices.Clone(s.runners)
	s.mu.Unlock()
	for _, r := range runners {
		if r.checked != nil {
			select {
			case <-r.checked:
			case <-time.After(time.Until(r.checkUntil)):
			}
		}
	}
}

// updateBlock blocks commits until the mirror has got its archive back, or a reload has removed
// restore-if-missing for it. The caller holds s.refreshing.
func (s *BackupSet) updateBlock() {
	var cause error
	s.mu.Lock()
	for _, r := range s.runners {
		if r.archiver != nil && r.archiver.Status().Run != "" {
			r.replaced = nil
		} else if r.replaced != nil {
			cause = r.replaced
		}
	}
	closed := s.closed
	s.mu.Unlock()
	if !closed {
		health.Of(s.mirror).(health.Blocker).Block(cause)
	}
}
