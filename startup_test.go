package raidstorage

import (
	"context"
	"errors"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/storage"
)

// Only the lock of a state directory excludes the delayed updates of a predecessor, and a choice of the log
// must be stored before it is served (rule F4).
func TestOnlyAnOrdinaryStartOnAFullDiskServesWithoutStoringItsRecord(t *testing.T) {
	t.Parallel()
	local, force := &FileRegister{}, []string{"a"}
	for name, c := range map[string]struct {
		register Register
		record   Membership
		force    []string
		err      error
		serves   bool
	}{
		"a full disk":      {local, Membership{Epoch: 1}, nil, syscall.ENOSPC, true},
		"a leftover Force": {local, Membership{Epoch: 1, Forced: force}, force, syscall.ENOSPC, true},
		"a failing disk":   {local, Membership{Epoch: 1}, nil, syscall.EIO, false},
		"another store":    {&MemoryRegister{}, Membership{Epoch: 1}, nil, syscall.ENOSPC, false},
		"the first start":  {local, Membership{}, nil, syscall.ENOSPC, false},
		"a forced start":   {local, Membership{Epoch: 1}, force, syscall.ENOSPC, false},
	} {
		st := startup{m: &Mirror{}}
		st.m.cfg.Force, st.m.ledger.register = c.force, c.register
		st.m.ledger.assume(membershipOf(c.record))
		if st.allowFullStart(st.m.membership()); st.m.ledger.full.skips(c.err) != c.serves {
			t.Errorf("%s: the start continues: %v", name, !c.serves)
		}
	}
}

// The next start could choose the backend that the stored record still lists, and roll back what clients have seen.
func TestStartOnAFullDiskShowsOnlyWhatAllRecordedBackendsHold(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ isDropped, mayLack, isRefused bool }{
		"both are in sync":                   {mayLack: true},
		"b is absent, and complete":          {isDropped: true},
		"b is absent, and may lack a commit": {true, true, true},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			ctx, m := t.Context(), s.m
			if err := m.pipeline.lock(ctx); err != nil {
				t.Fatal(err)
			}
			defer m.pipeline.unlock()
			if s.record.Last = s.a.last; c.mayLack {
				s.record.Last = &Landmark{TID: s.a.end() - 1}
			}
			s.allowFullStart(s.record)
			s.entry("b").InSync, m.ledger.full.err = !c.isDropped, syscall.ENOSPC
			m.ledger.unstored.Store(true)
			if err := s.endFullStart(ctx); errtype.Is[*StartError](err) != c.isRefused {
				t.Fatalf("%s: the start returns %v", name, err)
			} else if c.isRefused {
				return
			}
			err := m.inDoubt.resolveIfNeeded(ctx) // as the first commit does
			stored, loadErr := m.ledger.load(ctx)
			if err = errors.Join(err, loadErr); err != nil || stored.Epoch <= s.record.Epoch || c.isDropped && len(stored.InSync) != 1 {
				t.Errorf("%s: commits begin at epoch %d with %v in sync, %v", name, stored.Epoch, stored.InSync, err)
			}
		})
	}
}

// Equal ends prove nothing about a rewritten log (rule S15).
func TestBackendDoesNotSurviveAForcedStartIfEitherLogWasRewritten(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"a", "b"} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.rewritten[s.m.backendNamed(name).snapshot().session] = true
			if s.survivesForce(t.Context(), s.b, s.a, 0) {
				t.Errorf("%s was rewritten, and b stays in sync", name)
			}
		})
	}
}

// A leader that is cut off would otherwise shrink the record to its own backend (rule S14).
func TestStaleBackendCountsTowardTheStartQuorumOnlyIfItWillBeResynced(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		change func(idleStart)
		need   int
	}{
		"reachable":                              {func(idleStart) {}, 1},
		"without CountStale":                     {func(s idleStart) { s.m.tunables().CountStale = false }, 2},
		"unreachable":                            {func(s idleStart) { s.b.s.dead.Store(true) }, 2},
		"disabled":                               {func(s idleStart) { s.entry("b").Disabled = true }, 2},
		"asynchronous":                           {func(s idleStart) { s.b.s.b.role.Actual = RoleAsync }, 2},
		"perhaps foreign":                        {func(s idleStart) { s.m.ledger.mayBeForeign[s.b.s.b] = 1 }, 2},
		"not being resynced by a running mirror": {func(s idleStart) { s.m.started = true }, 2},
	} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.m.started, s.m.tunables().StartQuorum, s.m.tunables().CountStale = false, 2, true
			c.change(s)
			if got := s.floor([]string{"a"}); got != c.need {
				t.Errorf("%s: %d backends must be in sync, want %d", name, got, c.need)
			}
		})
	}
}

// It may have been packed further than the forced log (rule S13).
func TestBackendThatCannotBeReadDoesNotSurviveAForcedStart(t *testing.T) {
	t.Parallel()
	withIdleStart(t, func(t *testing.T, s idleStart) {
		if err := s.disks["b"].Close(); err != nil {
			t.Fatal(err)
		}
		if s.survivesForce(t.Context(), s.b, s.a, 0) {
			t.Error("b stays in sync")
		}
	})
}

// A resync truncates the transactions that were in flight, but must keep those of another program (rules S11, V12).
func TestOnlyTIDsBeforeACleanShutdownAreTheMirrorsOwn(t *testing.T) {
	t.Parallel()
	withIdleStart(t, func(t *testing.T, s idleStart) {
		end := s.a.end()
		s.m.started, s.m.ledger.closedAt = false, end
		s.m.tids.Resume(end+allocate.TIDStep, allocate.Range{})
		if own, inFlight := s.lastOwnTID(), s.m.ledger.allocated(); own != end || inFlight != end {
			t.Errorf("the log ended at %v, but tids up to %v count as own, and up to %v as in flight", end, own, inFlight)
		}
	})
}

// Until the record has the new generation, only the mark shows the next start that the log was rewritten (rule S15).
func TestStartOnAFullDiskLeavesARewrittenLogItsMark(t *testing.T) {
	t.Parallel()
	for _, isFull := range []bool{false, true} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			s.rewritten[s.a.s] = true
			s.m.ledger.unstored.Store(isFull)
			if s.trustServing(t.Context(), false); s.disks["a"].isTrusted == isFull {
				t.Errorf("the disk is full: %v, and the log is trusted: %[1]v", isFull)
			}
		})
	}
}

// partitionedRemote is open, but does not respond.
type partitionedRemote struct{ storage.Remote }

func (partitionedRemote) Check(context.Context) error { return context.DeadlineExceeded }

func TestStaleBackendBehindAPartitionDoesNotCountTowardTheQuorum(t *testing.T) {
	t.Parallel()
	withIdleStart(t, func(t *testing.T, s idleStart) {
		s.m.started, s.m.tunables().CountStale, s.entry("b").InSync = false, true, false
		before := s.m.respondingStale(t.Context())
		s.b.s.remote = partitionedRemote{}
		if after := s.m.respondingStale(t.Context()); before != 1 || after != 0 {
			t.Errorf("%d stale backends count before the partition, and %d during it", before, after)
		}
	})
}
