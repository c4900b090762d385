package admin

import (
	"context"
	"sync"
	"time"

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

	mu           sync.Mutex // guards the next two fields
	latestVerify *Verify
	firstTID     TID // the first transaction that the verification has reported

	// The results are set before done is closed.
	err        error
	report     *Report
	difference []string
	estimate   *Estimate // of a pack's dry run
	freed      *int64    // of a pack
	rewind     *Rewind
	usage      *Usage
	path       *ObjectPath
}

// startJob starts a job that is cancelled by ctx and by Shutdown. If a job with the same key is
// running, it returns that job with joined set. run must store the results in the job.
func (s *Server) startJob(ctx context.Context, key jobKey, request Request, run func(ctx context.Context, j *job)) (j *job, joined bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return nil, false, storage.ErrClosed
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

// verifyProgress returns the latest progress of a verification, or nil if there is none yet, and
// the first transaction that it has reported.
func (j *job) verifyProgress() (latest *Verify, first TID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.latestVerify, j.firstTID
}

// publish makes m the next progress message of j, replacing an unread one.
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
		select { // drop the unread message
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
