package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// Data without sums is adopted, however it came (rule Q11). A log that another program has written needs a scrub, or the
// second read after a byte copy. Any other gap, such as the blobs after the loss of their table, is filled by a top-up,
// which reads only what lacks sums. What a top-up leaves raises WarningUnchecked.

const (
	// toleratedLogGap covers the blocks that stay without a sum in a healthy log: one in 2³² has the CRC that stands for none.
	toleratedLogGap = 16 << 10
	// A top-up that leaves a gap is repeated after minTopUpRetry, and then topUpBackoff times later each time.
	minTopUpRetry = 10 * time.Second
	maxTopUpRetry = 24 * time.Hour
	topUpBackoff  = 6
)

// gap is the data of a backend that a top-up could give sums.
type gap struct{ logBytes, blobs int64 }

// topUp is an attempt that has left a gap.
type topUp struct {
	left    gap
	err     error
	serving []*session
	ended   time.Time
	retry   time.Duration
}

func (s *session) refreshCoverage(ctx context.Context) {
	c, err := s.storage.Coverage(ctx)
	if err != nil { // the health check judges the backend
		return
	}
	if s.coverage.Store(&c); !c.Uncompared {
		s.b.checks.compared.Store(false)
	}
	if s.gap() == (gap{}) {
		s.lastTopUp.Store(nil)
	}
	if s.needsAdoption() || s.needsTopUp() {
		s.m.scrubbing.wake()
	}
	s.m.refreshUncheckedWarning()
}

// mayAdopt reports whether a scrub or a top-up may begin for the sake of missing sums. A second read is quicker.
func (m *Mirror) mayAdopt() bool {
	return m.cfg.AutoRecover == AutoRecoverOn && len(m.confirmations.all()) == 0
}

// needsAdoption reports whether s has data without sums that no scrub of this process has compared.
func (s *session) needsAdoption() bool {
	c := s.coverage.Load()
	return c != nil && c.Uncompared && !s.b.checks.compared.Load()
}

// uncomparedBackends returns the names of the serving backends whose logs need a scrub for their sums.
func (m *Mirror) uncomparedBackends() (names []string) {
	for _, s := range m.view.Load().sessions {
		if !s.replica.KeepsSums() {
			continue
		}
		s.refreshCoverage(m.ctx)
		if c := s.coverage.Load(); c != nil && c.Uncompared {
			names = append(names, s.Name())
		}
	}
	return names
}

func (s *session) gap() (g gap) {
	c := s.coverage.Load()
	if c != nil && c.Blobs != nil {
		g.blobs = c.Blobs.Unsummed
	}
	if c != nil && !c.Uncompared && c.Bytes-c.Covered > toleratedLogGap {
		g.logBytes = c.Bytes - c.Covered
	}
	return g
}

// needsTopUp reports whether s has a gap that another backend may now help to fill.
func (s *session) needsTopUp() bool {
	g, serving := s.gap(), s.m.view.Load().sessions
	if g == (gap{}) || !s.m.mayAdopt() || !slices.ContainsFunc(serving, func(other *session) bool { return other != s }) {
		return false
	}
	if !s.serves() && s.b.snapshot().state != StateFollowing {
		return false
	}
	last := s.lastTopUp.Load()
	return last == nil || g.blobs > last.left.blobs || !slices.Equal(serving, last.serving) || time.Since(last.ended) >= last.retry
}

func (m *Mirror) dueTopUps() (due []*session) {
	for _, snap := range m.snapshots() {
		if snap.session != nil && snap.session.needsTopUp() {
			due = append(due, snap.session)
		}
	}
	return due
}

// runTopUps makes the top-ups that are due. Like the scrub, it yields to packs and recoveries.
func (m *Mirror) runTopUps() {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	done, err := m.env().Background(ctx, "recording of checksums", cancel)
	if err != nil {
		return
	}
	defer done()
	for _, s := range m.dueTopUps() {
		attempt := &topUp{serving: m.view.Load().sessions, retry: minTopUpRetry}
		m.cfg.Logger.Info("recording checksums for data that lacks them", "backend", s.Name(), "blobs", s.gap().blobs, "bytes", s.gap().logBytes)
		if attempt.err = s.fillGap(ctx); ctx.Err() != nil {
			return
		}
		s.refreshCoverage(ctx)
		last := s.lastTopUp.Load()
		if last != nil {
			attempt.retry = min(topUpBackoff*last.retry, maxTopUpRetry)
		}
		if attempt.left, attempt.ended = s.gap(), time.Now(); attempt.left == (gap{}) {
			continue
		}
		s.lastTopUp.Store(attempt)
		if m.refreshUncheckedWarning(); attempt.err == nil && s.serves() && (last == nil || last.left != attempt.left) {
			m.scrubbing.hurry() // the backends differ
		}
	}
}

func (s *session) fillGap(ctx context.Context) error {
	a := txlink.Adoption{Compare: true}
	if s.gap().logBytes == 0 {
		a.Cursor = txlink.BlobsOnly
	}
	for {
		began := time.Now()
		step, err := s.storage.Adopt(ctx, a)
		if err != nil || step.Done {
			return err
		}
		a.Cursor = step.Cursor
		allowed := time.Duration(float64(step.Bytes) / float64(s.m.cfg.Scrub.BytesPerSecond) * float64(time.Second))
		if err := backoff.Sleep(ctx, allowed-time.Since(began)); err != nil {
			return err
		}
	}
}

// uncheckedWarning returns the WarningUnchecked that is due, or nil. It takes no lock.
func (m *Mirror) uncheckedWarning() *Warning {
	files := slices.DeleteFunc(slices.Clone(m.view.Load().sessions), func(s *session) bool { return !s.replica.KeepsSums() })
	for _, s := range files {
		if why := s.whyUnchecked(); why != "" && len(files) > 1 {
			return &Warning{Kind: WarningUnchecked, Message: fmt.Sprintf("backend %s: %s", s.Name(), why),
				Hint: "run zeoraid verify -blobs -repair; if it finds nothing, check that the server can write beside the data file"}
		}
	}
	return nil
}

// whyUnchecked describes the data of s that automatic adoption has failed to cover, or returns "".
func (s *session) whyUnchecked() string {
	if s.needsAdoption() && s.m.scrubbing.gaveUp.Load() {
		return "repeated scrubs have not recorded the checksums of its data, so its reads are not checked"
	}
	last, g := s.lastTopUp.Load(), s.gap()
	if last == nil || g == (gap{}) || last.err != nil && last.retry == minTopUpRetry { // one failure may be transient
		return ""
	}
	why := "no other backend confirms them"
	if last.err != nil {
		why = last.err.Error()
	}
	if g.blobs > 0 {
		return fmt.Sprintf("%d of its blobs have no checksums, so their reads are not checked: %s", g.blobs, why)
	}
	return fmt.Sprintf("%d bytes of its data file have no checksums, so their reads are not checked: %s", g.logBytes, why)
}

// coveredShares returns [BackendStatus.Checked] and [BackendStatus.CheckedBlobs]. c may be nil.
func coveredShares(c *txlink.Coverage) (log, blobs *float64) {
	share := func(covered, all int64) *float64 {
		if covered >= all {
			return new(1.0)
		}
		return new(float64(covered) / float64(all))
	}
	if c == nil {
		return nil, nil
	}
	if c.Blobs != nil {
		blobs = share(c.Blobs.Total-c.Blobs.Unsummed, c.Blobs.Total)
	}
	return share(c.Covered, c.Bytes), blobs
}
