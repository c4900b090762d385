package archive

// A base keeps the blob of each archived revision, unless an operator has accepted other contents (rule B10).
// Segments never change, so an acceptance is a new base, and is durable once that base is complete. Its manifest
// and those of later bases list the accepted contents. When a damaged base is replaced, the list keeps the
// earlier segments from supplying the old contents again.

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// acceptor gives verifications access to [Archiver.accept].
type acceptor = blobaccept.Acceptor

// acceptance is a request to the periodic tasks of the current session.
type acceptance struct {
	blobs []blobaccept.Blob
	done  chan error // one slot
}

// acceptedHashes holds the accepted contents of revisions.
type acceptedHashes map[compare.BlobID]blobHash

// acceptedBlob is an element of acceptedHashes in a manifest.
type acceptedBlob struct {
	OID  string `json:"oid"`
	TID  hexTID `json:"tid"`
	Hash string `json:"hash"` // as in the key of a blob
}

// id returns the revision of use.
func (use blobUse) id() compare.BlobID {
	oid, _ := storage.ParseOID(use.OID) // the index omits a malformed one
	return compare.BlobID{OID: oid, TID: use.TID.tid()}
}

// rejects reports whether other contents than those of use were accepted for its revision.
func (accepted acceptedHashes) rejects(use blobUse) bool {
	if len(accepted) == 0 {
		return false
	}
	hash, ok := accepted[use.id()]
	return ok && hash != use.name().hash
}

// rejectsAny reports whether rejects holds for a blob in c, or an accepted one is marked as damaged.
func (accepted acceptedHashes) rejectsAny(c *contents) bool {
	return slices.ContainsFunc(c.entries, func(e entry) bool {
		return slices.ContainsFunc(e.Blobs, func(ref blobRef) bool {
			use := blobUse{ref, e.TID}
			_, isAccepted := accepted[use.id()]
			return accepted.rejects(use) || isAccepted && ref.Damaged
		})
	})
}

// last returns the latest transaction with an accepted blob, or 0.
func (accepted acceptedHashes) last() (tid storage.TID) {
	for id := range accepted {
		tid = max(tid, id.TID)
	}
	return tid
}

// parseAccepted decodes the list of a manifest.
func parseAccepted(list []acceptedBlob) acceptedHashes {
	accepted := make(acceptedHashes)
	for _, blob := range list {
		var hash blobHash
		if oid, err := storage.ParseOID(blob.OID); err == nil && isHex(blob.Hash, 2*len(hash)) {
			hex.Decode(hash[:], []byte(blob.Hash))
			accepted[compare.BlobID{OID: oid, TID: blob.TID.tid()}] = hash
		}
	}
	return accepted
}

// listAccepted returns the list for the next manifest. It omits the revisions that a pack has removed from b.
func (b *Blobs) listAccepted() (list []acceptedBlob) {
	for id, hash := range b.accepted {
		if b.find(id.OID, id.TID) != nil {
			list = append(list, acceptedBlob{id.OID.String(), hexTID(id.TID), hex.EncodeToString(hash[:])})
		}
	}
	slices.SortFunc(list, func(a, b acceptedBlob) int { return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID)) })
	return list
}

// accept implements [blobaccept.Func]. It waits until the log has the blobs' transactions, and the running
// periodic task has ended. Once the base has been started, it continues even if ctx is done.
func (ar *Archiver) accept(ctx context.Context, blobs []blobaccept.Blob) error {
	request := acceptance{blobs, make(chan error, 1)}
	var through storage.TID
	for _, b := range blobs {
		through = max(through, storage.TID(b.TID))
	}
	signal(ar.uploadNow)
	for sent := false; !sent; {
		if err := ar.state.whyStalled(); err != nil {
			return err
		}
		var requests chan<- acceptance
		if ar.Status().Archived >= through {
			requests = ar.acceptances
		}
		select {
		case requests <- request:
			sent = true
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(ar.pollInterval()):
		}
	}
	select {
	case err := <-request.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// storeAccepted writes a base with the accepted contents, unless the latest state has them already.
func (s *session) storeAccepted(ctx context.Context, blobs []blobaccept.Blob) error {
	u, accepted := &s.upkeep, make(acceptedHashes)
	for _, b := range blobs {
		accepted[compare.BlobID{OID: storage.OID(b.OID), TID: storage.TID(b.TID)}] = s.a.keys.blobHash(b.SHA256[:])
	}
	err := s.checkAccepted(ctx, blobs)
	if errors.Is(err, errNotStored) {
		u.accepted, u.nextBase, u.nextRepair = accepted, time.Time{}, time.Time{} // an operator is waiting
		_, err = s.ensureBase(ctx, true)
		u.accepted, u.progress = nil, false
		if err == nil {
			err = s.checkAccepted(ctx, blobs)
		}
	}
	if err == nil {
		s.setDiffering(ctx, slices.DeleteFunc(u.differing, accepted.rejects))
	}
	return err
}

var errNotStored = errors.New("the latest state lacks the accepted contents")

// checkAccepted fails unless the latest state has the accepted contents, and this session determines that state.
func (s *session) checkAccepted(ctx context.Context, blobs []blobaccept.Blob) error {
	switch runs, err := s.a.loadRuns(ctx); {
	case err != nil:
		return err
	case len(runs) == 0 || runs[len(runs)-1].id != s.run.id:
		return errors.New("another server has started to write to the archive")
	}
	known, err := s.Blobs(ctx)
	if err != nil {
		return err
	}
	for _, b := range blobs {
		if _, equal := known.Compare(storage.OID(b.OID), storage.TID(b.TID), b.SHA256); !equal {
			return fmt.Errorf("%w of object %v, transaction %v", errNotStored, storage.OID(b.OID), storage.TID(b.TID))
		}
	}
	return nil
}
