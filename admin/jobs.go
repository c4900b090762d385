package admin

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/process/packsize"
	"github.com/zeoraid/raidstorage/storage"
)

// jobKey identifies an operation. At most one job per key runs at a time.
type jobKey struct {
	op              Op
	mirror, backend string
}

// job is an operation in progress.
type job struct {
	key      jobKey
	request  Request
	started  time.Time
	progress chan Message // one slot: the latest progress message of a verification or scan
	done     chan struct{}
	cancel   context.CancelFunc

	latestVerify atomic.Pointer[Verify]
	stopped      atomic.Bool // a request has canceled the verification

	// The results are set before done is closed.
	err        error
	summary    string // replaces the text of a success
	report     *Report
	difference []string
	estimate   *Estimate // of a pack's dry run
	saving     *packsize.Saving
	rewind     *Rewind
	rewinds    map[string]*Rewind
	warnings   []string
	notes      []string
	usage      *Usage
	path       *ObjectPath
}

// startJob starts a job that is cancelled by ctx and by Shutdown. If a job with the same key is
// running, it returns that job with joined set. run must store the results in the job.
func (s *Server) startJob(ctx context.Context, key jobKey, request Request, trail *slog.Logger, run func(ctx context.Context, j *job)) (j *job, joined bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return nil, false, storage.ErrClosed
	}
	if j := s.jobs[key]; j != nil {
		return j, true, nil
	}
	j = &job{key: key, request: request, started: s.cfg.Clock(), progress: make(chan Message, 1), done: make(chan struct{})}
	ctx, j.cancel = context.WithCancel(ctx)
	s.jobs[key] = j
	s.running.Go(func() {
		defer j.cancel()
		defer context.AfterFunc(s.ctx, j.cancel)()
		audit(trail, slog.LevelInfo, "started")
		run(ctx, j)
		if e := s.entry(key.mirror); e.history != nil && key.op == OpPack && !request.DryRun {
			// While the job is listed, so that the next sample does not take the pack for a client's.
			e.history.markPacked(e.mirror.Status().Membership.PackHorizon)
		}
		s.mu.Lock()
		delete(s.jobs, key)
		s.mu.Unlock()
		auditEnd(trail, j)
		s.logEnd(j)
		s.recordJob(j)
		close(j.done)
	})
	return j, false, nil
}

// RunningVerify describes a verification that the admin API has started. Its phase is empty at first.
type RunningVerify struct {
	Verify
	Started time.Time `json:"started"`

	detached bool // see [Request.Detach]
}

// RunningUsage describes a usage scan in progress.
type RunningUsage struct {
	UsageProgress
	Started time.Time `json:"started"`
}

// addJobs adds the mirror's running verification and usage scan to m.
func (s *Server) addJobs(m *Mirror) {
	for _, j := range s.allJobs() {
		switch {
		case j.key.mirror != m.Name:
		case j.key.op == OpVerify:
			m.Verify = &RunningVerify{Started: j.started.UTC(), detached: j.request.Detach}
			if latest := j.latestVerify.Load(); latest != nil {
				m.Verify.Verify = *latest
			}
		case j.key.op == OpUsage:
			if p := s.usageState(m.Name).Running; p != nil {
				m.Usage = &RunningUsage{*p, j.started.UTC()}
			}
		}
	}
}

// publish makes m the next progress message of j, replacing an unread one.
func (j *job) publish(m Message) {
	j.latestVerify.Store(m.Verify)
	for {
		select {
		case j.progress <- m:
			return
		default:
		}
		select { // drop the unread message
		case <-j.progress:
		default:
		}
	}
}

// runningJob returns the job of an operation on a whole mirror, or nil.
func (s *Server) runningJob(op Op, mirror string) *job {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.jobs[jobKey{op, mirror, ""}]
}

func (s *Server) allJobs() []*job {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.jobs))
}

// logEnd logs the messages that are older than the audit trail, and that log filters match.
func (s *Server) logEnd(j *job) {
	l := s.cfg.Logger.With("op", string(j.key.op), "mirror", j.key.mirror)
	if j.key.backend != "" {
		l = l.With("backend", j.key.backend)
	}
	if j.err != nil {
		l.Warn("admin operation failed", "err", j.err)
		return
	}
	l.Info("admin operation completed")
}
