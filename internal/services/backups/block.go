package backups

// A mirror refuses commits while an archive shows that it is outdated (rules B19, O7). The archive is no
// lease, though: one that does not answer blocks nothing.

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// answerTimeout is how long after a start commits wait for the archives.
const answerTimeout = 3 * time.Second

// holdCommits makes commits wait for the first answer of each archive. No runner has started yet.
func (s *Set) holdCommits() {
	for _, r := range s.runners {
		r.awaited = true
	}
	var held context.Context
	held, s.release = context.WithTimeout(context.Background(), answerTimeout)
	s.blocker().Hold(held.Done())
	s.updateBlock()
}

func (s *Set) blocker() health.Local { return health.LocalOf(s.mirror) }

// follow makes the block follow the verdicts of archiver.
func (s *Set) follow(r *backupRunner, archiver *archive.Archiver) {
	verdict := func(outdated error, run string) { s.setVerdict(r, outdated, run) }
	opening.Private[*archive.Archiver]().Judge(archiver, verdict, func() { s.setAnswered(r) })
}

// setVerdict records why the archive of r forbids commits, or nil. run restores what the mirror lacks, unless it is "".
func (s *Set) setVerdict(r *backupRunner, outdated error, run string) {
	var cause error
	if outdated != nil {
		logger := s.loggerOf(r)
		target, hint := cmdline.TargetOf(logger), archive.Hint(outdated)
		if run != "" {
			hint = s.returnHint(target, r, run) + "; " + hint
		}
		hint = target.Complete(hint + "; to use this server as a copy, remove its <backup> section")
		logger.Error("database is outdated; commits are blocked", "err", outdated, "hint", hint)
		cause = fmt.Errorf("backup %s: %v; %s", r.cfg.Name, outdated, hint) // clients see only the text
	}
	s.mu.Lock()
	r.outdated = cause
	s.mu.Unlock()
	s.setAnswered(r)
}

// setAnswered ends the wait for the archive of r.
func (s *Set) setAnswered(r *backupRunner) {
	s.mu.Lock()
	r.awaited = false
	s.mu.Unlock()
	s.updateBlock()
}

// updateBlock passes the state of the current runners to the mirror. A closed set leaves the block as it is.
func (s *Set) updateBlock() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	var cause error
	awaited := false
	for _, r := range s.runners {
		if r.outdated != nil {
			cause = r.outdated
		}
		awaited = awaited || r.awaited
	}
	s.blocker().Block(cause)
	if cause != nil || !awaited {
		s.release()
	}
}
