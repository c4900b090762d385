package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// Estimate is the JSON form of [raidstorage.PackEstimate]. It describes what a pack would remove.
type Estimate struct {
	Through       TID             `json:"through"`
	Objects       int64           `json:"objects"`
	ObjectBytes   int64           `json:"object_bytes"`
	Revisions     int64           `json:"revisions"`
	RevisionBytes int64           `json:"revision_bytes"`
	Bytes         int64           `json:"bytes"`   // how much each backend would shrink
	Classes       []EstimateClass `json:"classes"` // sorted by bytes, largest first
}

// EstimateClass is the JSON form of [raidstorage.PackClass].
type EstimateClass struct {
	Class     string `json:"class"`
	Objects   int64  `json:"objects"`
	Revisions int64  `json:"revisions"`
	Bytes     int64  `json:"bytes"`
}

// String returns the totals on one line.
func (e *Estimate) String() string {
	return fmt.Sprintf("a pack to %v would drop %d garbage objects and %d revisions; each backend would shrink by %d bytes; nothing was changed",
		e.Through.Dated(), e.Objects, e.Revisions, e.Bytes)
}

func estimateOf(p raidstorage.PackEstimate) *Estimate {
	e := &Estimate{
		Through: TID(p.Through), Objects: p.Objects, ObjectBytes: p.ObjectBytes,
		Revisions: p.Revisions, RevisionBytes: p.RevisionBytes, Bytes: p.Bytes, Classes: []EstimateClass{},
	}
	for _, c := range p.Classes {
		e.Classes = append(e.Classes, EstimateClass{c.Class, c.Objects, c.Revisions, c.Bytes})
	}
	return e
}

// estimate answers a pack's dry run, which ends with its client.
func (s *Server) estimate(q *request, opts raidstorage.PackOptions) {
	j, ok := q.begin(q.ctx, func(ctx context.Context, j *job) {
		p, err := q.mirror.EstimatePack(ctx, opts)
		if err == nil {
			j.estimate = estimateOf(p)
		} else if errors.Is(err, errors.ErrUnsupported) {
			err = fmt.Errorf("cannot estimate the pack: a dry run requires an in-sync file storage backend, because ZEO servers do not report what they would drop: %w", err)
		}
		j.err = err
	})
	if ok {
		q.follow(j, nil, nil, "")
	}
}
