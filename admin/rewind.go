package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/storage"
)

// Rewind describes what a rewind changed, or what it would change.
type Rewind struct {
	To   TID `json:"to"`            // the transaction whose state is restored
	From TID `json:"from"`          // the last transaction before the rewind; rewinding to it reverts the rewind
	TID  TID `json:"tid,omitempty"` // the rewind's own transaction; 0 if nothing was committed

	Transactions int64 `json:"transactions"` // after To
	// Users lists the first 20 authors of those transactions, most active first.
	Users        []RewindUser `json:"users"`
	Objects      int64        `json:"objects"` // restored, including those with blobs
	Blobs        int64        `json:"blobs"`
	Created      int64        `json:"created"`       // objects that did not exist at To; they remain as garbage
	MissingBlobs int64        `json:"missing_blobs"` // objects whose earlier blob is lost
	// SitePoint is set if this mirror is only a part of a declared site. It is the [Request.Point] that rewinds
	// all of that site, or empty if there is none; a warning then says why.
	SitePoint *string `json:"site_point,omitempty"`
}

// RewindUser is an author of the transactions that a rewind reverts.
type RewindUser struct {
	Name         string `json:"name"`
	Transactions int64  `json:"transactions"`
}

func rewindOf(p past.Report) *Rewind {
	r := &Rewind{
		To: TID(p.To), From: TID(p.From), TID: TID(p.TID), Transactions: p.Transactions, Users: []RewindUser{},
		Objects: p.Objects, Blobs: p.Blobs, Created: p.Created, MissingBlobs: p.MissingBlobs,
	}
	for _, u := range p.Users {
		r.Users = append(r.Users, RewindUser(u))
	}
	return r
}

// summary returns the result on one line.
func (r *Rewind) summary() string {
	switch {
	case r.TID != 0:
		return fmt.Sprintf("rewound to %s in transaction %v", r.To.Dated(), r.TID)
	case r.Objects == 0:
		return fmt.Sprintf("no object to restore to its state at %s; nothing was changed", r.To.Dated())
	}
	return fmt.Sprintf("dry run of a rewind to %s; nothing was changed", r.To.Dated())
}

// rewind runs a rewind, which continues if its client disconnects, or a dry run, which does not.
func (s *Server) rewind(q *request) {
	opts := past.RewindOptions{To: storage.TID(q.body.Through), DryRun: q.body.DryRun, AllowMissingBlobs: q.body.AllowMissingBlobs}
	ctx := s.ctx
	if opts.DryRun {
		ctx = q.ctx
	}
	q.run(ctx, nil, "", func(ctx context.Context, j *job) {
		if q.body.AllMirrors {
			j.publish(Message{Type: TypeProgress, Text: "reading the changes of all mirrors"})
			j.err = s.rewindAll(ctx, j, opts)
			return
		}
		j.publish(Message{Type: TypeProgress, Text: "reading the changes since " + q.body.Through.Dated()})
		var report past.Report
		if report, j.err = past.MirrorOf(q.mirror).Rewind(ctx, opts); j.err == nil {
			j.rewind = rewindOf(report)
			j.rewind.SitePoint, j.warnings = s.restOfSite(ctx, q, report.To)
			j.warnings = append(j.warnings, s.omittedWarnings(q.name)...)
		}
	})
}

// rewindHint returns advice for an error that only a rewind returns, or "".
func rewindHint(err error) string {
	switch {
	case errors.Is(err, past.ErrPartial):
		return "when all mirrors accept commits again, repeat the rewind to the same point"
	case errtype.Is[*storage.OutcomeUnknownError](err):
		return "the rewind may have been committed; when the mirror accepts commits again, repeat it as a dry run to see what remains"
	case errors.Is(err, past.ErrMissingBlob):
		return "nothing was changed; put the blob back from a backup, or add -allow-missing-blobs to leave such objects as they are"
	}
	return ""
}
