package admin

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

// jobKey names an operation: one of each runs at a time.
type jobKey struct {
	op              Op
	mirror, backend string
}

// job is an operation under way.
type job struct {
	key      jobKey
	request  Request
	started  time.Time
	progress chan Message // of a verification: the latest one
	done     chan struct{}

	mu           sync.Mutex // guards the next two
	latestVerify *Verify    // the latest progress of a verification
	firstTID     TID        // where it began

	// Set before done is closed.
	err    error
	report *Report
	// difference is of a reload.
	difference []string
	estimate   *Estimate // of a pack's dry run
	freed      *int64    // of a pack
}

// startJob begins a job that ends with ctx and with Shutdown, or returns the one of the
// same key that is under way, joined then. run sets the job's result.
func (s *Server) startJob(ctx context.Context, key jobKey, request Request, run func(ctx context.Context, j *job)) (j *job, joined bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return nil, false, raidstorage.ErrClosed
	}
	if j := s.jobs[key]; j != nil {
		return j, true, nil
	}
	j = &job{key: key, request: request, started: s.cfg.Clock(), progress: make(chan Message, 1), done: make(chan struct{})}
	s.jobs[key] = j
	s.running.Go(func() {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(s.ctx, cancel)()
		run(ctx, j)
		s.mu.Lock()
		delete(s.jobs, key)
		s.mu.Unlock()
		s.logEnd(j)
		s.recordJob(j)
		close(j.done)
	})
	return j, false, nil
}

// verifyProgress returns how far a verification is, nil before it tells, and the first transaction
// that it told of.
func (j *job) verifyProgress() (latest *Verify, first TID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.latestVerify, j.firstTID
}

// publish replaces the message that the follower of j gets next.
func (j *job) publish(m Message) {
	j.mu.Lock()
	if j.latestVerify = m.Verify; j.firstTID == 0 && m.Verify != nil {
		j.firstTID = m.Verify.TID
	}
	j.mu.Unlock()
	for {
		select {
		case j.progress <- m:
			return
		default:
		}
		select { // it was not taken: forget it
		case <-j.progress:
		default:
		}
	}
}

func (s *Server) allJobs() []*job {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]*job, 0, len(s.jobs))
	for _, j := range s.jobs {
		all = append(all, j)
	}
	return all
}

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
