package histories_test

// This file starts, stops and watches the mirror of a history.

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// protHosts are the machines that run the mirror and its backends.
type protHosts interface {
	// lead chooses the host of the next mirror, sets its membership store in cfg, and returns its term.
	lead(cfg *raidstorage.Config) (term uint64)
	// reach returns the local backend b as that mirror sees it.
	reach(b raidstorage.Backend) raidstorage.Backend
	// crashLeader keeps the mirror from recording its shutdown, until the returned function is called.
	crashLeader() (closed func())
	// closeBackends closes the files that outlast a mirror.
	closeBackends() error
}

type protOneHost struct{ r *protRun }

func (h protOneHost) lead(cfg *raidstorage.Config) uint64 {
	cfg.StateDir = h.r.home("state")
	return 0
}

func (protOneHost) reach(b raidstorage.Backend) raidstorage.Backend { return b }
func (protOneHost) closeBackends() error                            { return nil }

func (h protOneHost) crashLeader() func() {
	paths, err := filepath.Glob(filepath.Join(h.r.home("state"), "*"))
	h.r.must("list the state", err)
	return h.r.snapshot(paths...)
}

func (r *protRun) home(name string) string { return filepath.Join(r.dir, name) }

// full returns the names of the synchronous backends.
func (r *protRun) full() []string {
	return slices.DeleteFunc(slices.Clone(r.names), func(name string) bool { return name == r.follower })
}

// oneOrAll returns one synchronous backend, or all backends.
func (r *protRun) oneOrAll() []string {
	return protPick(r, r.names, []string{protPick(r, r.full()...)})
}

func (r *protRun) backend(name string) raidstorage.Backend {
	b := r.rotRun.backend(name)
	if name == r.follower {
		b.Role = raidstorage.RoleAsync
	}
	return r.hosts.reach(b)
}

func (r *protRun) tryStart(force ...string) error {
	r.note("start %v; follower %q, forced %v", r.names, r.follower, force)
	cfg := r.cfg
	cfg.Force, cfg.ForceAgain = force, len(force) > 0
	term := r.hosts.lead(&cfg)
	for _, name := range r.names {
		cfg.Backends = append(cfg.Backends, r.backend(name))
	}
	r.backup.configure(&cfg)
	m, err := raidstorage.Open(r.ctx, cfg)
	if err != nil {
		return errors.Join(err, r.hosts.closeBackends())
	}
	r.m = m
	r.backup.start(r.ctx, m, term, len(force) > 0)
	if n := len(r.tids); n > 0 && m.Status().LastTID > r.tids[n-1] { // a forced start commits the root object, as may the next
		r.catchUp()
	}
	return nil
}

func (r *protRun) start() { r.must("start", r.tryStart()) }

// The backup is verified within protWeek. After a pack, it gets a new base after protTwoDays, which exceed its retention.
// A longer pause would count as a jump of the clock.
const protWeek, protTwoDays = 7 * 24 * time.Hour, 2 * 24 * time.Hour

// startAfter starts the mirror after a pause, and waits for the backup's verification if that is due.
func (r *protRun) startAfter(pause time.Duration) {
	r.note("%v pass", pause)
	r.deadline.Reset(pause + protTimeout)
	r.backup.redate()
	time.Sleep(pause)
	r.start()
	r.await(func(s raidstorage.Status) string {
		if r.backup != nil && time.Since(r.backup.archiver.Status().Verified) >= protWeek {
			return fmt.Sprintf("the backup is not verified: %+v", r.backup.archiver.Status())
		}
		return protOutOfSync(s)
	})
}

// force starts the mirror with the log of one backend.
func (r *protRun) force(name string) {
	last := r.tids[len(r.tids)-1]
	r.must("forced start", r.tryStart(name))
	r.await(func(s raidstorage.Status) string { // the write quorum may first need a resync
		if s.LastTID == last {
			return "the root object is not committed again"
		}
		return ""
	})
	r.catchUp()
}

func (r *protRun) closeMirror() error {
	if r.m == nil {
		return nil
	}
	r.backup.stop()
	defer func() { r.m = nil }()
	return r.m.Close()
}

func (r *protRun) shutDown() error { return errors.Join(r.closeMirror(), r.hosts.closeBackends()) }

func (r *protRun) stop() {
	r.note("stop")
	r.must("close", r.shutDown())
}

// kill stops all hosts while they are idle, and reverts what they write as they close.
func (r *protRun) kill() {
	r.note("crash")
	synctest.Wait()
	var paths []string
	for _, name := range r.names {
		paths = append(paths, r.file(name), r.file(name)+".index", r.logSums(name))
	}
	defer r.snapshot(paths...)()
	defer r.hosts.crashLeader()()
	_ = r.shutDown() // it may be unable to record that
}

func (r *protRun) stopOrKill() { protPick(r, r.stop, r.stop, r.kill)() }

// perhapsStopped calls change while the mirror is idle or stopped.
func (r *protRun) perhapsStopped(change func()) {
	if synctest.Wait(); r.oneIn(2) {
		r.stopOrKill()
		defer r.start()
	}
	change()
}

// within polls the mirror for up to limit, and returns the last result of problem.
func (r *protRun) within(limit time.Duration, problem func(raidstorage.Status) string) (last string) {
	ctx, cancel := context.WithTimeout(r.ctx, limit)
	defer cancel()
	testutil.Poll(ctx, 500*time.Millisecond, func() bool {
		synctest.Wait()
		last = problem(r.m.Status())
		return last == ""
	})
	return last
}

func (r *protRun) await(problem func(raidstorage.Status) string) {
	const limit = 30 * time.Second
	if last := r.within(limit, problem); last != "" {
		r.fatalf("after %v without an operator, %s", limit, last)
	}
}

// awaitHealth waits for the status 0 and full coverage, and until the follower and the backup have all commits.
func (r *protRun) awaitHealth() {
	r.await(protUncovered)
	r.await(func(s raidstorage.Status) string {
		if len(s.Warnings) > 0 {
			return fmt.Sprintf("there are warnings: %+v", s.Warnings)
		}
		return r.backup.lag(s.LastTID)
	})
}

// protOutOfSync describes a backend that lacks commits, or returns "".
func protOutOfSync(s raidstorage.Status) string {
	if s.Condition != raidstorage.Optimal {
		return fmt.Sprintf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	for _, b := range s.Backends {
		if b.State != raidstorage.StateInSync && (b.State != raidstorage.StateFollowing || b.LastTID != s.LastTID) {
			return fmt.Sprintf("backend %s is %v at %v: %s", b.Name, b.State, b.LastTID, b.Reason)
		}
	}
	return ""
}

// protUncovered also describes an in-sync backend that reports data without sums.
func protUncovered(s raidstorage.Status) string {
	for _, b := range s.Backends {
		if log, blobs := protShare(b.Checked), protShare(b.CheckedBlobs); b.State == raidstorage.StateInSync && min(log, blobs) < 1 {
			return fmt.Sprintf("backend %s has sums for %.2f of its log and %.2f of its blobs; warnings: %v", b.Name, log, blobs, s.Warnings)
		}
	}
	return protOutOfSync(s)
}

// protShare returns -1 for a share that is unknown.
func protShare(share *float64) float64 {
	if share == nil {
		return -1
	}
	return *share
}

// wantSumsKept checks that the mirror, which has just started, has no blob to adopt.
func (r *protRun) wantSumsKept() {
	r.await(func(s raidstorage.Status) string {
		for _, b := range s.Backends {
			switch share := protShare(b.CheckedBlobs); {
			case b.Name == r.follower:
			case share < 0:
				return "the blobs of " + b.Name + " are not counted"
			case share < 1:
				r.fatalf("backend %s has kept the sums of only %.2f of its blobs", b.Name, share)
			}
		}
		return ""
	})
}

// rollBack permits the full resync of the backends that ask for it, and reports whether there were any.
func (r *protRun) rollBack() (asked bool) {
	for _, b := range r.m.Status().Backends {
		if b.NeedsRollback {
			r.note("roll %s back: %s", b.Name, b.Reason)
			r.must("rollback", r.m.RecoverWith(r.ctx, b.Name, raidstorage.RecoverOptions{Rollback: true}))
			asked = true
		}
	}
	return asked
}

func (r *protRun) warnsOfDamage() bool {
	synctest.Wait()
	return slices.ContainsFunc(r.m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningDamage })
}

// verify runs a verification with blobs, and reports whether it has compared all backends and left no difference.
func (r *protRun) verify(opts raidstorage.VerifyOptions) (clean bool) {
	opts.Blobs, opts.NoReferences = true, true
	report, err := r.m.Verify(r.ctx, opts)
	r.note("verification with repair %v, acceptance %v: %v, findings %v, unread %v", opts.Repair, opts.AcceptDamage, err, report.Listed, report.Unread)
	return err == nil && report.Findings == report.Repaired+report.Archives.Findings && len(report.Unread) == 0 && len(report.Backends) == len(r.full())
}

func (r *protRun) mustVerify(opts raidstorage.VerifyOptions) {
	if !r.verify(opts) {
		r.fatalf("the verification has left differences")
	}
}
