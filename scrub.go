package raidstorage

// The scrub is a verification in the background, again and again, blobs too, at a
// limited rate: a record that nobody reads must not rot until it is the last copy. It
// holds up nobody: it gives way to packs, recoveries and changes of the configuration
// at once, and goes on afterwards where it was. Where the register is a Notebook, as with
// Config.StateDir, it also goes on there after a restart; otherwise it begins anew. Whoever
// is found to be wrong is repaired, where that can be done, or degraded at once, as by Verify.
//
// Without Scrub.Interval it runs once, and again as others join that it has not seen, where a backend may lack something
// that no recovery looks for: after a first start with copies that somebody else has made, whose ends are alike, though
// files may have been damaged on the way, or blobs left behind; and when one comes back with the blobs that
// another one had to go on without.

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// Scrub configures periodic background verification of all in-sync backends. The zero value
// disables it.
type Scrub struct {
	// Interval is the time between the end of one verification and the start of the next. A
	// value of 0 disables the scrub.
	Interval time.Duration
	// BytesPerSecond limits the average read rate on each backend. The default is 10 MiB per
	// second.
	BytesPerSecond int64
	// Repair enables repairs, like [VerifyOptions.Repair]. By default, the scrub only
	// reports differences and degrades backends. Replicas that were resynced from a damaged
	// backend can form a majority, so an operator may be a better judge of which is correct.
	Repair bool
}

const (
	defaultScrubRate = 10 << 20
	// scrubFindings is how many findings a run of the scrub lists.
	scrubFindings = 100
	// scrubTries is how often that without Scrub.Interval is made again, as one joins that it has not seen to the end: who
	// has a bad sector would leave and join for ever.
	scrubTries = 3
	// scrubSaveInterval is how often the scrub notes how far it is.
	scrubSaveInterval = time.Minute
)

// ScrubStatus describes the state of the background verification.
type ScrubStatus struct {
	Interval       time.Duration `json:"interval_ns"`
	BytesPerSecond int64         `json:"bytes_per_second"`
	Repair         bool          `json:"repair"` // Scrub.Repair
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

// scrubProgress holds the part of a ScrubStatus that changes.
type scrubProgress struct {
	mu     sync.Mutex
	status ScrubStatus
}

// scrubNote is the note in the register that says how far the scrub is.
const scrubNote = "scrub"

// scrubState is what that note holds.
type scrubState struct {
	Run  *VerifyReport `json:"run,omitempty"`  // under way
	Last *VerifyReport `json:"last,omitempty"` // ended
	// Once is set if one is to run, or goes on, without Scrub.Interval, too.
	Once bool `json:"once,omitempty"`
	// Lacking are, with the place of their blobs, those that lacked some when Run began.
	Lacking map[string]string `json:"lacking,omitempty"`
	// Tries counts the runs for Once that have not compared all.
	Tries int `json:"tries,omitempty"`
}

// scrubber is the goroutine of the scrub.
type scrubber struct {
	m     *Mirror
	state scrubState
	saved time.Time
	seen  bool // all that are in sync now were compared, and others are to come
}

// scrub runs until the mirror closes.
func (m *Mirror) scrub() {
	s := &scrubber{m: m}
	s.load()
	if m.cfg.Scrub.Interval == 0 && !s.state.Once {
		s.state.Run = nil // it was switched off
	}
	if m.ledger.preseeded && m.cfg.AutoRecover == AutoRecoverOn {
		m.cfg.Logger.Info("backend logs end identically; scrub will compare them in full")
		s.state.Run, s.state.Once = nil, true
		s.save()
	}
	for m.ctx.Err() == nil {
		if s.state.Run == nil {
			if !s.pause() {
				return
			}
			s.state.Run, s.state.Lacking = &VerifyReport{Started: m.now()}, m.backendsMissingBlobs()
		}
		if err := s.run(); err != nil && !m.closing() {
			m.cfg.Logger.Info("scrub cannot continue yet", "err", err)
			backoff.Sleep(m.ctx, m.cfg.RetryMax)
		}
	}
}

// pause waits until the next run is due.
func (s *scrubber) pause() bool {
	m := s.m
	var due <-chan time.Time
	if m.cfg.Scrub.Interval > 0 {
		wait := m.cfg.Scrub.Interval
		if s.state.Last != nil {
			wait = min(wait, m.cfg.Scrub.Interval-m.now().Sub(s.state.Last.Ended))
		}
		next := m.now().Add(max(wait, 0))
		s.status(func(st *ScrubStatus) { st.Running, st.Next, st.Last = nil, next, s.state.Last })
		timer := time.NewTimer(wait)
		defer timer.Stop()
		due = timer.C
	}
	for {
		if m.cfg.AutoRecover == AutoRecoverOn && !s.seen && len(m.view.Load().sessions) > 1 {
			if s.state.Once = s.state.Once || len(m.backendsMissingBlobs()) > 0; s.state.Once {
				return true
			}
		}
		select {
		case <-m.joined:
			s.seen = false
		case <-due:
			return true
		case <-m.ctx.Done():
			return false
		}
	}
}

// run goes on with the run under way, until it ends or has to give way.
func (s *scrubber) run() error {
	m := s.m
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	s.checkpoint(*s.state.Run)
	shared, err := m.exclusion.yielding(ctx, "background verification", cancel, func(holder string) {
		s.status(func(st *ScrubStatus) { st.Waits = holder })
	})
	s.status(func(st *ScrubStatus) { st.Waits = "" })
	if err != nil {
		return err
	}
	report, err := m.runVerification(ctx, verify.Options{
		Blobs: true, Repair: m.cfg.Scrub.Repair, BytesPerSecond: m.cfg.Scrub.BytesPerSecond, MaxFindings: scrubFindings, Unattended: true,
		Progress: func(r verify.Report) { s.checkpoint(publicReport(r)) },
	}, *s.state.Run)
	m.exclusion.leave(shared)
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
	if report.Findings == report.Repaired && len(report.Unread) == 0 {
		m.recordBlobsRestored(report.Backends, s.state.Lacking)
	}
	s.seen = true
	for name, place := range m.backendsMissingBlobs() {
		s.seen = s.seen && s.state.Lacking[name] == place // else it was not compared from the beginning
	}
	s.state = scrubState{Last: &report, Once: s.state.Once && !s.sawAll(report) && s.state.Tries < scrubTries, Tries: s.state.Tries + 1}
	if !s.state.Once {
		s.state.Tries = 0
	}
	s.status(func(st *ScrubStatus) {
		st.Runs++
		st.Running, st.Started, st.Last, st.Next = nil, time.Time{}, &report, time.Time{}
		if m.cfg.Scrub.Interval > 0 {
			st.Next = report.Ended.Add(m.cfg.Scrub.Interval)
		}
	})
	s.save()
	m.emit(Event{Kind: EventScrub, Time: report.Ended, Scrub: &report})
	return nil
}

// sawAll tells whether a run has compared all full backends to their ends.
func (s *scrubber) sawAll(report VerifyReport) bool {
	return len(report.Unread) == 0 && !slices.ContainsFunc(s.m.snapshots(), func(b snapshot) bool {
		return b.role.Actual == RoleFull && !slices.Contains(report.Backends, b.name)
	})
}

// status changes what Status shows.
func (s *scrubber) status(change func(*ScrubStatus)) {
	s.m.scrubbing.mu.Lock()
	defer s.m.scrubbing.mu.Unlock()
	change(&s.m.scrubbing.status)
}

// checkpoint publishes the progress of the current run, and saves its report if that is due. The
// findings are saved with the position, because a run that resumes there does not repeat them.
func (s *scrubber) checkpoint(run VerifyReport) {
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

// load reads how far the last process was.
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
}

// save writes how far the scrub is.
func (s *scrubber) save() { s.write(s.state) }

func (s *scrubber) write(state scrubState) {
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

// scrubStatus returns what Status shows, nil if there is no scrub, and none has begun without
// Scrub.Interval.
func (m *Mirror) scrubStatus() *ScrubStatus {
	m.scrubbing.mu.Lock()
	s := m.scrubbing.status
	m.scrubbing.mu.Unlock()
	if m.cfg.Scrub.Interval == 0 && s.Running == nil && s.Last == nil {
		return nil
	}
	s.Interval, s.BytesPerSecond, s.Repair = m.cfg.Scrub.Interval, m.cfg.Scrub.BytesPerSecond, m.cfg.Scrub.Repair
	return &s
}

// logScrub writes the end of a run to the log.
func logScrub(l *slog.Logger, r *VerifyReport) {
	level := slog.LevelInfo
	if r.Findings > 0 { // repaired ones too: a disk is not as it was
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
