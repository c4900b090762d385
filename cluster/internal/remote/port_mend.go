package remote

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage"
)

// revision are the arguments of calls about one record. MendRecord sends both data, the damaged
// first.
type revision struct {
	OID  raidstorage.OID
	TID  raidstorage.TID
	Good raidstorage.BlobSum // of a blob that is to be staged
	With bool                // whether a proof is to assume the data that comes with it
}

// mend makes a call that belongs to a repair.
func (c *caller) mend(a asked) (with any, err error) {
	if a.Say == sayPlace {
		return c.place(a)
	}
	var r revision
	if err := a.read(&r); err != nil {
		return nil, err
	}
	switch a.Say {
	case sayStamp:
		return c.v.BlobStamp(a.ctx, r.OID, r.TID)
	case sayProve:
		if !r.With {
			return c.v.Prove(a.ctx, r.TID, nil)
		}
		return c.v.Prove(a.ctx, r.TID, &raidstorage.Record{OID: r.OID, Data: a.bytes})
	case sayMend:
		half := len(a.bytes) / 2
		return c.v.MendRecord(a.ctx, r.OID, r.TID, a.bytes[:half], a.bytes[half:])
	}
	if c.blob != nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a blob is already staged on this connection"}
	}
	staged, err := c.v.StageBlob(a.ctx, r.OID, r.TID, r.Good, &pieces{c: c, ctx: a.ctx})
	if err == nil {
		c.blob = staged
	}
	return nil, err
}

// place puts the staged blob in its place.
func (c *caller) place(a asked) (with any, err error) {
	var damaged string
	if err := a.read(&damaged); err != nil {
		return nil, err
	}
	if c.blob == nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no blob was staged on this connection"}
	}
	return c.blob.Place(a.ctx, damaged)
}

// pieces reads a blob from the leader, who sends a piece each time that it is asked.
type pieces struct {
	c    *caller
	ctx  context.Context
	left []byte
	err  error
}

// Read implements io.Reader.
func (p *pieces) Read(to []byte) (int, error) {
	if len(p.left) == 0 && p.err == nil {
		if p.left, p.err = p.c.askBack(p.ctx); p.err == nil && len(p.left) == 0 {
			p.err = io.EOF
		}
	}
	n := copy(to, p.left)
	p.left = p.left[n:]
	if n == 0 && len(to) > 0 {
		return 0, p.err
	}
	return n, nil
}
