package raidstorage

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// A file takes a damaged blob for lost if no other copy satisfies its sums. It then refuses the blob to clients, and gives
// a copy what its disk has. Below a wrapper that changes blobs, as by encryption, even an intact copy may not satisfy the
// sums. The file reports the loss before it returns a damaged byte, so the read can continue on another backend (rule Q2).

var errDecayed = errors.New("the blob fails its checksum below a wrapper that changes it")

// noteRefusal ends the search if err shows that s has tried all other copies. A backend without sums would serve its own.
func (q *blobSearch) noteRefusal(ctx context.Context, s *session, err error) {
	if heal.IsLost(err) && !s.b.entry().MayHaveOldBlobs && q.isUnchangedBy(ctx, s) {
		q.refusal = err
	}
}

// judges returns the backends that a client's read asks first, because one of sessions has found the blob damaged. The
// local ones lead, since a host before version 0.10 serves such a blob.
func (q *blobSearch) judges(ctx context.Context, sessions []*session) []*session {
	var local, knowing []*session
	for _, s := range sessions {
		if s.b.entry().MayHaveOldBlobs { // its sums may be from before a restore
			continue
		}
		e, _ := q.m.damage.Get(s.Name(), damage.Place{Kind: damage.Blob, OID: q.id.OID, TID: q.id.TID})
		if e.Fault.Outcome == heal.Lost {
			knowing = append(knowing, s)
		}
		if s.remote == nil && s.checksAllBlobs() {
			local = append(local, s)
		}
	}
	if len(knowing) == 0 || heal.IsCopying(ctx) {
		return nil
	}
	return append(local, knowing...)
}

// failOnDecay returns blob, which the backend that was asked last has opened, with reads that fail instead of
// returning such bytes.
func (q *blobSearch) failOnDecay(ctx context.Context, blob io.ReadCloser) io.ReadCloser {
	s := q.asked[len(q.asked)-1]
	if !s.replica.MayBeWrapper() || heal.ModeOf(ctx) != heal.Repairing {
		return blob
	}
	return &decayCheck{ReadCloser: blob, ctx: ctx, q: q, s: s}
}

// reopenDecayed returns the first copy that has failed with errDecayed, or nil. It is the last resort, because a blob
// without an intact copy is still copied.
func (q *blobSearch) reopenDecayed(ctx context.Context) io.ReadCloser {
	s := q.decayed
	if s == nil {
		return nil
	}
	q.decayed = nil
	blob, err := q.openOn(ctx, s)
	q.note(ctx, s, err)
	if err != nil {
		return nil
	}
	return blob
}

type decayCheck struct {
	io.ReadCloser
	ctx       context.Context
	q         *blobSearch
	s         *session
	unchanged bool // the wrapper passes the blob on, so the file has already tried the other copies
}

// Read implements [io.Reader].
func (c *decayCheck) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	e, _ := c.s.m.damage.Get(c.s.Name(), damage.Place{Kind: damage.Blob, OID: c.q.id.OID, TID: c.q.id.TID})
	if isLost := e.Fault.Outcome == heal.Lost && !e.Fault.Undecided; !isLost || c.unchanged || heal.IsLost(err) {
		return n, err
	}
	if c.unchanged = c.q.isUnchangedBy(c.ctx, c.s); c.unchanged {
		return n, err
	}
	if c.q.decayed == nil {
		c.q.decayed = c.s
	}
	return 0, errDecayed
}

// TrySeek serves [readers.Seek].
func (c *decayCheck) TrySeek(offset int64, whence int) (int64, error) {
	return readers.Seek(c.ReadCloser, offset, whence)
}

// isUnchangedBy reports whether s is known to return the blob as its file has it.
func (q *blobSearch) isUnchangedBy(ctx context.Context, s *session) bool {
	layers := s.replica.Sources()
	if len(layers) == 1 {
		return s.replica.KeepsSums() // otherwise the file is below a wrapper without Unwrap
	}
	ctx = heal.WithMode(context.WithoutCancel(ctx), heal.Skipping)
	above, err := q.sumStart(ctx, layers[0])
	below, failure := q.sumStart(ctx, layers[1])
	return err == nil && failure == nil && above == below
}
