package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/storage"
)

// The results of [OpUsage] and [OpPath].
type (
	// Usage describes what occupies the space of a database.
	Usage = usage.Report
	// UsageProgress is the progress of a usage scan, or of the search for a path.
	UsageProgress = usage.Progress
	// ObjectPath describes how an object is reached from the root object.
	ObjectPath = usage.Path
	// References lists the dangling references of a database.
	References = usage.References

	UsageClass        = usage.Class       // the total of a [Usage], or one of its classes
	UsageGrowth       = usage.Growth      // the growth of one day, user or path
	UsageObject       = usage.Object      // one of the largest objects
	UsageTransaction  = usage.Transaction // one of the largest transactions
	UsagePack         = usage.Pack        // what a pack would free
	PathStep          = usage.Step        // one step of an [ObjectPath]
	PathReferrer      = usage.Referrer    // the object of another storage from which an [ObjectPath] comes
	DanglingReference = usage.Dangling    // one of the [References]
)

// UsageState is the response to GET /mirrors/NAME/usage.
type UsageState struct {
	Running *UsageProgress `json:"running,omitempty"` // nil if no scan is running
	Last    *Usage         `json:"last,omitempty"`    // nil if no scan has completed since the server started
}

const (
	defaultUsageRate = 50 << 20
	// maxScanAttempts bounds how often packs can restart a scan.
	maxScanAttempts  = 3
	packPollInterval = 200 * time.Millisecond
)

// errScanCanceled is the result of a scan that a request has canceled.
var errScanCanceled = errors.New("the usage scan was canceled")

// usageScans holds the scans of all mirrors. The zero value is ready to use.
type usageScans struct {
	mu       sync.Mutex
	byMirror map[string]usageScan
}

type usageScan struct {
	UsageState                         // what it points to is replaced, never modified
	cancel     context.CancelCauseFunc // nil if no scan is running
}

// update applies change to the scan of a mirror, and returns the result.
func (u *usageScans) update(mirror string, change func(*usageScan)) usageScan {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.byMirror == nil {
		u.byMirror = make(map[string]usageScan)
	}
	scan := u.byMirror[mirror]
	change(&scan)
	u.byMirror[mirror] = scan
	return scan
}

func (u *usageScans) get(mirror string) usageScan {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.byMirror[mirror]
}

func (s *Server) usageState(mirror string) UsageState { return s.scans.get(mirror).UsageState }

func (s *Server) getUsage(r *http.Request) (any, *Failure) {
	name := r.PathValue("mirror")
	if s.entry(name).mirror == nil {
		return nil, &Failure{Kind: KindInvalid, Text: s.noMirror(name)}
	}
	return s.usageState(name), nil
}

// Usage fetches the progress of a mirror's usage scan, and the result of the last one. It returns a
// [*Failure] if the server rejects the request, and otherwise an [*UnreachableError] or ctx's error.
func (c Client) Usage(ctx context.Context, mirror string) (*UsageState, error) {
	return get[UsageState](ctx, c, "/mirrors/"+url.PathEscape(mirror)+"/usage", nil)
}

// usage starts, joins or cancels a scan. Like a pack, the scan continues if its client disconnects.
// It counts a blob twice if an undo has reused it. For each estimate of a pack, it reads the other storages
// without a rate limit. The server keeps the last report until it restarts or stops leading.
func (s *Server) usage(q *request) {
	if q.body.Cancel {
		text := "no scan is running"
		if cancel := s.scans.get(q.name).cancel; cancel != nil {
			cancel(errScanCanceled)
			text = "the scan was canceled"
		}
		q.answer("cancel the usage scan of mirror "+q.name, text)
		return
	}
	q.run(s.ctx, nil, "the scan is complete", func(ctx context.Context, j *job) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		s.scans.update(q.name, func(u *usageScan) { u.Running, u.cancel = &UsageProgress{Phase: usage.PhaseLog}, cancel })
		j.usage, j.err = betweenPacks(ctx, q.mirror, s.scanOptions(ctx, q.mirror, j, func(p *UsageProgress) {
			s.scans.update(q.name, func(u *usageScan) { u.Running = p })
		}), usage.Scan)
		s.scans.update(q.name, func(u *usageScan) { u.Running, u.cancel, u.Last = nil, nil, cmp.Or(j.usage, u.Last) })
	})
}

// path searches for a path to an object. It is canceled when its client disconnects.
func (s *Server) path(q *request) {
	oid, _ := storage.ParseOID(q.body.OID) // validated
	q.run(q.ctx, nil, "the search is complete", func(ctx context.Context, j *job) {
		j.path, j.err = betweenPacks(ctx, q.mirror, s.scanOptions(ctx, q.mirror, j, func(*UsageProgress) {}),
			func(ctx context.Context, m storage.Storage, opts usage.Options) (*ObjectPath, error) {
				return usage.FindPath(ctx, m, oid, opts)
			})
	})
}

// scanOptions returns the options that j has requested. Progress goes to its client and to observe.
func (s *Server) scanOptions(ctx context.Context, m *raidstorage.Mirror, j *job, observe func(*UsageProgress)) usage.Options {
	r := j.request
	return usage.Options{
		Days: r.Days, Since: storage.TID(r.Since), NoBlobs: r.NoBlobs, Clock: s.cfg.Clock,
		MaxObjects: objgraph.ServerLimit, BytesPerSecond: cmp.Or(r.BytesPerSecond, defaultUsageRate),
		Others: siblings.Of(m).Others(ctx),
		Decide: func(ctx context.Context, through storage.TID, unreached []storage.OID) usage.Decision {
			return decisionOf(previewerOf(m).PreviewGarbage(ctx, through, unreached))
		},
		Progress: func(p UsageProgress) {
			observe(&p)
			j.publish(Message{Type: TypeProgress, Scan: &p, Text: p.String()})
		},
	}
}

func previewerOf(m *raidstorage.Mirror) siblings.Previewer { return health.Of(m).(siblings.Previewer) }

func decisionOf(p siblings.Preview, err error) usage.Decision {
	switch {
	case err != nil:
		return usage.Decision{Refused: true, Reason: "a pack would fail: " + oneLine(err.Error())}
	case p.NoGC:
		return usage.Decision{Reason: "pack-gc is false"}
	case p.Unreadable != "":
		return usage.Decision{Reason: p.Reason()}
	}
	return usage.Decision{Garbage: p.Garbage, Kept: p.Kept, Advice: p.Advice}
}

// betweenPacks returns the result of a call of read that no pack of m has overlapped. A pack removes
// revisions that read may need, so read starts again after it. Making the pack wait instead would also
// block every recovery that queues behind it.
func betweenPacks[T any](ctx context.Context, m *raidstorage.Mirror, opts usage.Options,
	read func(context.Context, storage.Storage, usage.Options) (*T, error)) (*T, error) {
	packState := func() (horizon storage.TID, packing bool) {
		st := m.Status()
		return st.Membership.PackHorizon, st.Pack != nil && st.Pack.Phase != raidstorage.PackComparing
	}
	progress := opts.Progress
	for range maxScanAttempts {
		horizon, packing := packState()
		for ; packing; horizon, packing = packState() {
			progress(UsageProgress{Phase: usage.PhaseWaiting})
			if backoff.Sleep(ctx, packPollInterval) != nil {
				return nil, context.Cause(ctx)
			}
		}
		overlapped := func() bool {
			now, packing := packState()
			return packing || now != horizon
		}
		attempt, stop := context.WithCancel(ctx)
		opts.Progress = func(p UsageProgress) {
			progress(p)
			if overlapped() {
				stop()
			}
		}
		result, err := read(attempt, m, opts)
		stopped := attempt.Err() != nil
		stop()
		switch {
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case !stopped && !overlapped():
			return result, err
		}
	}
	return nil, fmt.Errorf("packs have interrupted the scan %d times; raise its rate, or pack less often", maxScanAttempts)
}
