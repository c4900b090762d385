package remote

// This file converts between the methods of sumkeeper.Keeper and the one call, opAdopt, that carries most of them.
// TestAdoptionProtocol in tests/compat records each request and reply.

import (
	"context"
	"crypto/sha256"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/storage"
)

// Adoption is the request of opAdopt. Its fields select the method; see execute. A host ignores the fields that it
// lacks, and then makes a step of AdoptVerified, so a new field needs a capability in the offer.
type Adoption struct {
	Through   uint64
	Agreed    bool
	Blobs     bool
	Except    []uint64
	Cursor    int64
	Whole     bool `json:",omitempty"`
	Steady    bool `json:",omitempty"`
	Compare   bool `json:",omitempty"`
	Trust     bool
	Chosen    bool                  `json:",omitempty"`
	ListAfter *sumkeeper.BlobDigest `json:",omitempty"`
	Copy      *CopyCheck            `json:",omitempty"`
	Cut       *heal.CutBlob         `json:",omitempty"` // only to hosts that offer capMarkCut
	// Inherit comes only from a leader that is too old, and is refused.
	Inherit string `json:",omitempty"`
}

// CopyCheck selects a method of sumkeeper.CopyConfirmer, and holds its arguments.
type CopyCheck struct {
	Step   string
	End    int64
	Last   uint64
	Digest [sha256.Size]byte
	Blobs  []sumkeeper.BlobDigest `json:",omitempty"`
}

// The values of CopyCheck.Step.
const (
	stepMarkTarget   = "mark target"
	stepRereadLog    = "reread log"
	stepRereadBlobs  = "reread blobs"
	stepSettleTarget = "settle target"
	stepSettleSource = "settle source"
)

// Adopted is the reply to opAdopt.
type Adopted struct {
	sumkeeper.Progress
	Page  *sumkeeper.BlobPage `json:",omitempty"`
	Equal bool                `json:",omitempty"`
}

// execute calls the method of k that a selects.
func (a Adoption) execute(ctx context.Context, k sumkeeper.Keeper) (reply Adopted, err error) {
	switch {
	case a.Inherit != "":
		err = &release.TooOldError{Host: "the leader"}
	case a.Cut != nil:
		reply.Done = true
		err = k.MarkCut(ctx, *a.Cut)
	case a.ListAfter != nil:
		reply.Page, err = k.ListBlobs(ctx, sumkeeper.BlobRange{After: *a.ListAfter, Through: storage.TID(a.Through)})
	case a.Trust:
		reply.Done, err = true, k.Trust(ctx, a.Chosen)
	case a.Copy != nil:
		return a.Copy.execute(ctx, k)
	case a.Compare:
		reply.Progress, err = k.AdoptMatching(ctx, a.Cursor)
	default:
		v := sumkeeper.Verification{Through: a.Through, Agreed: a.Agreed, Blobs: a.Blobs, Except: a.Except,
			Whole: a.Whole, Steady: a.Steady}
		reply.Progress, err = k.AdoptVerified(ctx, v, a.Cursor)
	}
	return reply, err
}

// execute calls the method of k that c selects. An unknown step is done, and not equal.
func (c *CopyCheck) execute(ctx context.Context, k sumkeeper.CopyConfirmer) (reply Adopted, err error) {
	copied := sumkeeper.Copy{End: c.End, Last: storage.TID(c.Last), Digest: c.Digest}
	switch c.Step {
	case stepMarkTarget:
		err = k.MarkTarget(ctx)
	case stepRereadLog:
		read, err := k.RereadLog(ctx, copied)
		return Adopted{Progress: read.Progress, Equal: read.Equal}, err
	case stepRereadBlobs:
		read, err := k.RereadBlobs(ctx, copied, c.Blobs)
		return Adopted{Progress: sumkeeper.Progress{Cursor: read.Count, Bytes: read.Bytes}, Equal: read.Equal}, err
	case stepSettleTarget:
		reply.Equal, err = k.SettleTarget(ctx, copied)
	case stepSettleSource:
		reply.Equal, err = k.SettleSource(ctx, copied)
	}
	reply.Done = true
	return reply, err
}

// adopter implements those methods of sumkeeper.Keeper that opAdopt carries, by making that call.
type adopter func(context.Context, Adoption) (Adopted, error)

func (call adopter) ListBlobs(ctx context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	reply, err := call(ctx, Adoption{ListAfter: &r.After, Through: uint64(r.Through)})
	return reply.Page, err
}

func (call adopter) AdoptVerified(ctx context.Context, v sumkeeper.Verification, cursor int64) (sumkeeper.Progress, error) {
	reply, err := call(ctx, Adoption{
		Through: v.Through, Agreed: v.Agreed, Blobs: v.Blobs, Except: v.Except, Whole: v.Whole, Steady: v.Steady, Cursor: cursor,
	})
	return reply.Progress, err
}

func (call adopter) AdoptMatching(ctx context.Context, cursor int64) (sumkeeper.Progress, error) {
	reply, err := call(ctx, Adoption{Compare: true, Cursor: cursor})
	return reply.Progress, err
}

func (call adopter) Trust(ctx context.Context, chosen bool) error {
	_, err := call(ctx, Adoption{Trust: true, Chosen: chosen})
	return err
}

func (call adopter) MarkCut(ctx context.Context, cut heal.CutBlob) error {
	_, err := call(ctx, Adoption{Cut: &cut})
	return err
}

func (call adopter) MarkTarget(ctx context.Context) error {
	_, err := call(ctx, Adoption{Copy: &CopyCheck{Step: stepMarkTarget}})
	return err
}

func (call adopter) RereadLog(ctx context.Context, c sumkeeper.Copy) (sumkeeper.LogReread, error) {
	reply, err := call(ctx, Adoption{Copy: copyCheck(stepRereadLog, c, nil)})
	return sumkeeper.LogReread{Progress: reply.Progress, Equal: reply.Equal}, err
}

func (call adopter) RereadBlobs(ctx context.Context, c sumkeeper.Copy, blobs []sumkeeper.BlobDigest) (sumkeeper.BlobsReread, error) {
	reply, err := call(ctx, Adoption{Copy: copyCheck(stepRereadBlobs, c, blobs)})
	return sumkeeper.BlobsReread{Count: reply.Cursor, Bytes: reply.Bytes, Equal: reply.Equal}, err
}

func (call adopter) SettleTarget(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	reply, err := call(ctx, Adoption{Copy: copyCheck(stepSettleTarget, c, nil)})
	return reply.Equal, err
}

func (call adopter) SettleSource(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	reply, err := call(ctx, Adoption{Copy: copyCheck(stepSettleSource, c, nil)})
	return reply.Equal, err
}

func copyCheck(step string, c sumkeeper.Copy, blobs []sumkeeper.BlobDigest) *CopyCheck {
	return &CopyCheck{Step: step, End: c.End, Last: uint64(c.Last), Digest: c.Digest, Blobs: blobs}
}
