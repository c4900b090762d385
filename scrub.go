package raidstorage

// The scrub is a periodic, rate-limited verification that includes blobs. It finds rot in data that
// is never read while another replica still exists. It yields at once to packs, recoveries,
// reconfigurations and an operator's repair of blobs, and resumes afterwards. If the membership store is a Notebook, as with
// Config.StateDir, it also resumes after a restart. Wrong backends are repaired or degraded, as by
// Verify.
//
// Even without Scrub.Interval, it runs once where a backend may have a defect that no recovery
// looks for: after a first start with existing copies, of which only the ends were compared, and
// when a backend returns with blobs that another had to do without. That run is repeated when a
// backend joins that it has not covered. It also runs once for a log that has no sums yet; see topUp.

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// Scrub configures periodic background verification of all in-sync backends. The zero value
// disables it.
type Scrub struct {
	// Interval is the time between the end of one verification and the start of the next. A
	// value of 0 disables the scrub. Damage or a missing blob that a read finds brings the next one forward.
	Interval time.Duration
	// BytesPerSecond limits the average read rate on each backend. The default is 10 MiB per
	// second.
	BytesPerSecond int64
	// Repair enables repairs, like [VerifyOptions.Repair]. By default, the scrub repairs only what
	// the checksums of file backends prove, and otherwise reports differences and degrades backends.
	// Replicas that were resynced from a damaged
	// backend can form a majority, so an operator may be a better judge of which is correct.
	Repair bool
}

const (
	defaultScrubRate = 10 << 20
	// scrubFindings is how many findings a run of the scrub lists.
	scrubFindings = 100
	// scrubTries limits the repetitions of a one-time run. A backend with a bad sector could
	// otherwise leave and rejoin forever.
	scrubTries = 3
	// scrubSaveInterval is how often the scrub saves its progress.
	scrubSaveInterval = time.Minute
	// scrubDelay precedes a run that was not scheduled, so that a start or an accident in progress can end first.
	scrubDelay = 5 * time.Second
	// earlyScrubPause separates the runs that faults bring forward, so that a bad disk is not read all the time.
	earlyScrubPause = time.Hour
)

// ScrubStatus describes the state of the background verification.
type ScrubStatus struct {
	Interval       Duration `json:"interval_ns"`
	BytesPerSecond int64    `json:"bytes_per_second"`
	Repair         bool     `json:"repair"` // Scrub.Repair
	// Running is the progress of the current run, or nil between runs.
	Running *VerifyProgress `json:"running,omitempty"`
	Started time.Time       `json:"started,omitzero"` // start time of the current run
	// Waits names the operation that the scrub is waiting for, such as "pack", or is empty.
	Waits string        `json:"waits,omitempty"`
	Next  time.Time     `json:"next,omitzero"`  // start time of the next run; set only between runs
	Last  *VerifyReport `json:"last,omitempty"` // report of the last completed run
	// Totals since the mirror was opened: completed runs, bytes read per backend, findings,
	// and repaired findings.
	Runs     int64 `json:"runs"`
	Bytes    int64 `json:"bytes"`
	Findings int64 `json:"findings"`
	Repaired int64 `json:"repaired"`
}

// scrubProgress holds the part of a ScrubStatus that changes, and the requests to the scrubber.
type scrubProgress struct {
	mu     sync.Mutex
	status ScrubStatus

	earlyRequested atomic.Bool
	gaveUp         atomic.Bool   // scrubTries runs have not given sums to the data that has none
	woken          chan struct{} // capacity 1

	once      atomic.Bool // scrubState.Once
	completed atomic.Bool // a run has ended since the start
	overtaken atomic.Bool // an operator's repair has ended while the current run was waiting
}

// awaitsFirstScrub reports whether the backends may have differences that no scrub has looked for yet.
func (m *Mirror) awaitsFirstScrub() bool {
	return m.scrubbing.once.Load() || m.ledger.preseeded && !m.scrubbing.completed.Load()
}

// scheduleEarly brings the next scheduled run forward. It does not block.
func (p *scrubProgress) scheduleEarly() {
	p.earlyRequested.Store(true)
	p.wake()
}

// wake makes the scrubber check whether a run is due.
func (p *scrubProgress) wake() { signal(p.woken) }

// scrubNote is the name under which the Notebook holds the scrub's progress.
const scrubNote = "scrub"

// scrubState is the scrub's persistent state.
type scrubState struct {
	Run  *VerifyReport `json:"run,omitempty"`  // the current run
	Last *VerifyReport `json:"last,omitempty"` // the last completed run
	// Once is set if a run is due or in progress regardless of Scrub.Interval.
	Once bool `json:"once,omitempty"`
	// Lacking is the result of backendsMissingBlobs at the start of Run.
	Lacking map[string]string `json:"lacking,omitempty"`
	// Tries counts the one-time runs that did not cover all backends.
	Tries int `json:"tries,omitempty"`
	// Since is when the wait for the first run began. A server that restarts often would otherwise never get one.
	Since time.Time `json:"since,omitzero"`
	// Early is set if a fault has brought the next or the current run forward.
	Early bool `json:"early,omitempty"`
	// Missed names the backends that a part of Run has not compared.
	Missed []string `json:"missed,omitempty"`
	// Adopting names the backends that were uncompared when Run began.
	Adopting []string `json:"adopting,omitempty"`
	// Uncovered is the number of bytes that Last has left without sums, if it had only one backend.
	Uncovered int64 `json:"uncovered,omitempty"`
}

// scrubber is the state of the scrub goroutine.
type scrubber struct {
	m     *Mirror
	state scrubState
	saved time.Time
	seen  bool // the current in-sync set has been compared; wait for a backend to join

	earlyEnded time.Time // of the last run that was brought forward, unless all other backends were absent
	adoptions  int       // runs that were started for data without sums
}

// newScrubber loads the scrub's state. That precedes the first read, whose backend depends on it (rule R9).
func (m *Mirror) newScrubber() *scrubber {
	s := &scrubber{m: m}
	s.load()
	return s
}

// loop runs until the mirror closes.
func (s *scrubber) loop() {
	m := s.m
	if m.cfg.Scrub.Interval == 0 && !s.state.Once {
		s.state.Run = nil // the scrub has been disabled since
	}
	if m.ledger.preseeded && m.cfg.AutoRecover == AutoRecoverOn {
		m.cfg.Logger.Info("backend logs end identically; scrub will compare them in full")
		s.state.Run, s.state.Once = nil, true
		s.save()
	}
	if last := s.state.Last; last != nil && slices.ContainsFunc(last.Listed, last.mayBeCured) {
		m.scrubbing.scheduleEarly()
	}
	for m.ctx.Err() == nil {
		if s.state.Run == nil {
			if !s.pause() {
				return
			}
			s.begin()
		}
		if err := s.run(); err != nil && !m.closing() {
			m.cfg.Logger.Info("scrub cannot continue yet", "err", err)
			backoff.Sleep(m.ctx, m.cfg.RetryMax)
		}
	}
}

// begin prepares a run from the first transaction.
func (s *scrubber) begin() {
	m := s.m
	s.state.Run, s.state.Lacking = &VerifyReport{Started: m.now()}, m.backendsMissingBlobs()
	s.state.Missed, s.state.Adopting = nil, m.uncomparedBackends()
	s.status(func(st *ScrubStatus) { st.Running = nil })
}

// mayBeCured reports whether f has remained, and only a scrub can show whether an operator has since replaced the files.
// Version 0.7 has not stored such damage either.
func (r VerifyReport) mayBeCured(f Finding) bool {
	blobFailsItsSums := f.Kind == FindingChecksum && f.OID != 0
	contentsDiffer := f.Kind == FindingRecord || f.Kind == FindingArchive || blobFailsItsSums
	return !f.Repaired && !slices.Contains(r.Degraded, f.Backend) && contentsDiffer
}

// pause waits until the next run is due.
func (s *scrubber) pause() bool {
	m := s.m
	var due, adoption <-chan time.Time
	var dueAt time.Time
	schedule := func(wait time.Duration) {
		if at := time.Now().Add(wait); due == nil || at.Before(dueAt) {
			due, dueAt = time.After(wait), at
			next := m.now().Add(max(wait, 0))
			s.status(func(st *ScrubStatus) { st.Running, st.Next, st.Last = nil, next, s.state.Last })
		}
	}
	if m.cfg.Scrub.Interval > 0 {
		// A time that a wrong clock has put in the future must not postpone the next run at every restart.
		schedule(m.cfg.Scrub.Interval - m.now().Sub(s.idleSince()).Abs())
	}
	for {
		if m.cfg.AutoRecover == AutoRecoverOn && !s.seen && len(m.view.Load().sessions) > 1 {
			canRestoreBlobs := m.hasBackendWithAllBlobs() && len(m.backendsMissingBlobs()) > 0
			if s.state.Once = s.state.Once || canRestoreBlobs; s.state.Once {
				return true
			}
		}
		if adoption == nil && (s.canAdopt() || len(m.dueTopUps()) > 0) {
			adoption = time.After(scrubDelay)
		}
		if m.cfg.Scrub.Interval > 0 && s.isEarly() {
			schedule(max(scrubDelay, earlyScrubPause-time.Since(s.earlyEnded)))
		}
		select {
		case <-m.joined:
			s.seen = false
			if slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool { return s.b.hasFaultsLeft() }) {
				m.scrubbing.scheduleEarly() // it may have the intact copy
			}
		case <-m.scrubbing.woken:
		case <-adoption:
			adoption = nil
			if s.canAdopt() {
				s.adoptions++
				return true
			}
			m.runTopUps()
		case <-due:
			return true
		case <-m.ctx.Done():
			s.isEarly() // for the next process
			return false
		}
	}
}

// idleSince returns the time from which Scrub.Interval counts.
func (s *scrubber) idleSince() time.Time {
	if s.state.Last != nil {
		return s.state.Last.Ended
	}
	if s.state.Since.IsZero() {
		s.state.Since = s.m.now()
		s.save()
	}
	return s.state.Since
}

// isEarly reports whether a fault has brought the next scheduled run forward, and stores that.
func (s *scrubber) isEarly() bool {
	if s.m.scrubbing.earlyRequested.Swap(false) && !s.state.Early && s.m.cfg.Scrub.Interval > 0 {
		s.state.Early = true
		s.save()
	}
	return s.state.Early
}

// canAdopt reports whether a run would give sums to data that has none.
func (s *scrubber) canAdopt() bool {
	sessions := s.m.view.Load().sessions
	if !s.m.mayAdopt() || s.adoptions >= scrubTries || !slices.ContainsFunc(sessions, (*session).needsAdoption) {
		return false
	}
	if len(sessions) > 1 {
		return true
	}
	// A backend that has no other to wait for adopts what passes its transaction's checksum. It stays
	// uncompared, which must not cause a run at every start.
	n := s.uncoveredAlone()
	return n > 0 && n != s.state.Uncovered && s.adoptions == 0
}

// uncoveredAlone returns the number of bytes without sums in the log of the only full backend, or 0 if there are several.
func (s *scrubber) uncoveredAlone() int64 {
	if sessions := s.m.view.Load().sessions; len(sessions) == 1 && s.m.env().Membership().FullBackends == 1 {
		if c := sessions[0].coverage.Load(); c != nil {
			return c.Bytes - c.Covered
		}
	}
	return 0
}

// run continues the current run until it completes or must yield.
func (s *scrubber) run() error {
	m := s.m
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	// Another program has written to such a backend since the run began, perhaps where it has already been.
	s.state.Missed = append(s.state.Missed, withoutNames(m.uncomparedBackends(), s.state.Adopting...)...)
	s.checkpoint(*s.state.Run)
	release, err := m.exclusion.BeginBackground(ctx, "background verification", cancel, func(holder string) {
		s.status(func(st *ScrubStatus) { st.Waits = holder })
	})
	s.status(func(st *ScrubStatus) { st.Waits = "" })
	if err != nil {
		return err
	}
	if run := s.state.Run; m.scrubbing.overtaken.Swap(false) && run.Findings > run.Repaired { // it would report what is cured
		s.begin()
		s.save()
	}
	report, err := m.runVerification(ctx, verify.Options{
		Blobs: true, Repair: m.cfg.Scrub.Repair, BytesPerSecond: m.cfg.Scrub.BytesPerSecond, MaxFindings: scrubFindings, Unattended: true,
		Missed: slices.Clone(s.state.Missed), Progress: func(r verify.Report) { s.checkpoint(publicReport(r)) },
	}, *s.state.Run)
	release()
	s.state.Run = &report
	if err != nil {
		s.checkpoint(report)
		s.save()
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	report.Ended = m.now()
	if report.Findings == report.Repaired+report.Archives.Findings && len(report.Unread) == 0 {
		m.recordBlobsRestored(report.Backends, s.state.Lacking)
	}
	m.scrubbing.completed.Store(true)
	s.noteCompleted(report)
	s.seen = true
	for name, place := range m.backendsMissingBlobs() {
		s.seen = s.seen && s.state.Lacking[name] == place // otherwise the run did not cover it from the start
	}
	s.state = scrubState{Last: &report, Once: s.state.Once && !s.sawAll(report) && s.state.Tries < scrubTries, Tries: s.state.Tries + 1}
	s.state.Uncovered = s.uncoveredAlone()
	if !s.state.Once {
		s.state.Tries = 0
	}
	s.status(func(st *ScrubStatus) {
		st.Runs++
		st.Running = nil
		st.Started = time.Time{}
		st.Last = &report
		st.Next = time.Time{}
		if m.cfg.Scrub.Interval > 0 {
			st.Next = report.Ended.Add(m.cfg.Scrub.Interval)
		}
	})
	s.save()
	m.emit(Event{Kind: EventScrub, Time: report.Ended, Scrub: &report})
	return nil
}

// noteCompleted limits the unscheduled runs that can follow a completed one.
func (s *scrubber) noteCompleted(report VerifyReport) {
	// Damage may have appeared behind a long run. One that was itself brought forward gets no successor, which
	// lasting damage would repeat for ever.
	if s.state.Early || report.Ended.Sub(report.Started) < time.Minute {
		s.m.scrubbing.earlyRequested.Store(false)
	}
	uncompared := func(s *session) bool { c := s.coverage.Load(); return c != nil && c.UncomparedImport }
	if !slices.ContainsFunc(s.m.view.Load().sessions, uncompared) {
		s.adoptions = 0
	}
	s.m.scrubbing.gaveUp.Store(s.adoptions >= scrubTries)
	if s.state.Early && (len(report.Backends) > 1 || len(report.LeftOut) == 0) {
		s.earlyEnded = time.Now()
	}
}

// sawAll reports whether a run has compared all full backends completely.
func (s *scrubber) sawAll(report VerifyReport) bool {
	return len(report.Unread) == 0 && !slices.ContainsFunc(s.m.snapshots(), func(b snapshot) bool {
		return b.role.Actual == RoleFull && !slices.Contains(report.Backends, b.name)
	})
}

// status updates the scrub's status.
func (s *scrubber) status(change func(*ScrubStatus)) {
	s.m.scrubbing.mu.Lock()
	defer s.m.scrubbing.mu.Unlock()
	change(&s.m.scrubbing.status)
}

// checkpoint publishes the progress of the current run, and saves its report if that is due. The
// findings are saved with the position, because a run that resumes there does not repeat them.
func (s *scrubber) checkpoint(run VerifyReport) {
	missed := slices.Concat(s.state.Missed, run.LeftOut, run.Degraded, slices.Collect(maps.Keys(run.Unread)))
	slices.Sort(missed)
	s.state.Missed = slices.Compact(missed)
	p := run.VerifyProgress
	s.status(func(st *ScrubStatus) {
		before := VerifyProgress{}
		if st.Running != nil {
			before = *st.Running
		} else {
			before = s.state.Run.VerifyProgress
		}
		st.Bytes += p.Bytes - before.Bytes
		st.Findings += p.Findings - before.Findings
		st.Repaired += p.Repaired - before.Repaired
		st.Running, st.Started, st.Next = &p, s.state.Run.Started, time.Time{}
	})
	if s.m.now().Sub(s.saved) >= scrubSaveInterval {
		state := s.state
		state.Run = &run
		s.write(state)
	}
}

// load restores the progress that an earlier process saved.
func (s *scrubber) load() {
	s.saved = s.m.now()
	book, ok := s.m.ledger.register.(Notebook)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(s.m.ctx, s.m.tunables().Timeouts.Register)
	defer cancel()
	note, err := book.ReadNote(ctx, scrubNote)
	if err == nil && note != nil {
		err = json.Unmarshal(note, &s.state)
	}
	if err != nil {
		s.m.cfg.Logger.Warn("cannot load scrub progress; restarting scrub", "err", err)
		s.state = scrubState{}
	}
	s.m.scrubbing.once.Store(s.state.Once)
	s.m.rerank()
}

// save stores the current progress.
func (s *scrubber) save() { s.write(s.state) }

func (s *scrubber) write(state scrubState) {
	s.m.scrubbing.once.Store(state.Once)
	s.m.rerank()
	s.saved = s.m.now()
	book, ok := s.m.ledger.register.(Notebook)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.m.ctx), s.m.tunables().Timeouts.Register)
	defer cancel()
	note, err := json.Marshal(state)
	if err == nil {
		err = book.WriteNote(ctx, scrubNote, note)
	}
	if err != nil {
		s.m.cfg.Logger.Warn("cannot save scrub progress", "err", err)
	}
}

// scrubStatus returns the scrub's status, or nil if it is disabled and no run has started.
func (m *Mirror) scrubStatus() *ScrubStatus {
	m.scrubbing.mu.Lock()
	s := m.scrubbing.status
	m.scrubbing.mu.Unlock()
	if m.cfg.Scrub.Interval == 0 && s.Running == nil && s.Last == nil {
		return nil
	}
	s.Interval, s.BytesPerSecond, s.Repair = Duration(m.cfg.Scrub.Interval), m.cfg.Scrub.BytesPerSecond, m.cfg.Scrub.Repair
	return &s
}

// logScrub logs the result of a run.
func logScrub(l *slog.Logger, r *VerifyReport) {
	level := slog.LevelInfo
	if r.Findings > 0 { // even if repaired, they indicate a failing disk
		level = slog.LevelWarn
	}
	unread := make([]string, 0, len(r.Unread))
	for name := range r.Unread {
		unread = append(unread, name)
	}
	slices.Sort(unread)
	l.Log(context.Background(), level, "backends were compared", "backends", r.Backends, "transactions", r.Transactions,
		"objects", r.Objects, "findings", r.Findings, "repaired", r.Repaired, "degraded", r.Degraded, "unread", unread, "kept", r.Kept)
}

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
	s.coverage.Store(&c)
	if !c.UncomparedImport {
		s.b.checks.compared.Store(false)
	}
	if s.gap() == (gap{}) {
		s.lastTopUp.Store(nil)
	}
	if s.needsAdoption() || s.needsTopUp() {
		s.m.scrubbing.wake()
	}
	s.m.rerank()
	s.m.refreshUncheckedWarning()
}

// mayAdopt reports whether a scrub or a top-up may begin for the sake of missing sums. A second read is quicker.
func (m *Mirror) mayAdopt() bool {
	return m.cfg.AutoRecover == AutoRecoverOn && len(m.confirmations.all()) == 0
}

// needsAdoption reports whether s has data without sums that no scrub of this process has compared.
func (s *session) needsAdoption() bool {
	c := s.coverage.Load()
	return c != nil && c.UncomparedImport && !s.b.checks.compared.Load()
}

// uncomparedBackends returns the names of the serving backends whose logs need a scrub for their sums.
func (m *Mirror) uncomparedBackends() (names []string) {
	for _, s := range m.view.Load().sessions {
		if !s.replica.KeepsSums() {
			continue
		}
		s.refreshCoverage(m.ctx)
		if c := s.coverage.Load(); c != nil && c.UncomparedImport {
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
	if c != nil && !c.UncomparedImport && c.Bytes-c.Covered > toleratedLogGap {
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
	ctx, cancel := context.WithCancel(loadhint.Background(m.ctx))
	defer cancel()
	done, err := m.env().Background(ctx, "recording of checksums", cancel)
	if err != nil {
		return
	}
	defer done()
	for _, s := range m.dueTopUps() {
		attempt := &topUp{serving: m.view.Load().sessions, retry: minTopUpRetry}
		m.cfg.Logger.Info("recording checksums for data that lacks them",
			"backend", s.Name(), "blobs", s.gap().blobs, "bytes", s.gap().logBytes)
		attempt.err = s.fillGap(ctx)
		if ctx.Err() != nil {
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
		m.refreshUncheckedWarning()
		if attempt.err == nil && s.serves() && (last == nil || last.left != attempt.left) {
			m.scrubbing.scheduleEarly() // the backends differ
		}
	}
}

func (s *session) fillGap(ctx context.Context) error {
	var cursor int64
	if s.gap().logBytes == 0 {
		cursor = sumkeeper.BlobsOnly
	}
	rate := deadline.Limiter{Rate: s.m.cfg.Scrub.BytesPerSecond}
	for {
		step, err := s.storage.AdoptMatching(ctx, cursor)
		if err != nil || step.Done {
			return err
		}
		cursor = step.Cursor
		if err := rate.Wait(ctx, step.Bytes); err != nil {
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
func coveredShares(c *sumkeeper.Coverage) (log, blobs *float64) {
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
