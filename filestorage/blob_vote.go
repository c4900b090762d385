package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// installBlobs gives the transaction's blobs their final names, which are durable unless the
// transaction is deferred. Bulk blobs are renamed later. The caller holds the commit lock.
func (p *pending) installBlobs(ctx context.Context) error {
	if p.t.s.blobs == nil {
		return nil
	}
	var known *blobstore.Filter
	if len(p.changed) > filterAfter { // a large undo
		known = p.t.s.blobs.NewFilter()
	}
	for i := range p.records {
		r := &p.records[i]
		if r.blob == nil && r.undone == 0 && p.t.s.blobs.HasNoOrphan(r.OID) {
			continue // nearly all records
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := p.installBlob(ctx, r, known); err != nil {
			return err
		}
		deadline.Report(ctx)
	}
	if p.t.meta.Deferred || len(p.installed) == 0 {
		return nil
	}
	return p.t.s.blobs.SyncInstalled(ctx, p.installed)
}

func (p *pending) installBlob(ctx context.Context, r *pendingRecord, known *blobstore.Filter) (err error) {
	var earlier storage.TID
	if r.blob == nil && r.undone != 0 && r.Back != 0 {
		if earlier, err = p.earlierBlob(ctx, r, known); err != nil {
			return err
		}
	}
	blobs, name, placed := p.t.s.blobs, blobstore.Name{OID: r.OID, TID: p.tid}, false
	switch {
	case r.blob != nil:
		placed, err = blobs.Install(ctx, r.blob, name, p.t.meta.Deferred)
	case earlier != 0:
		placed, err = blobs.InstallEarlier(ctx, earlier, name, p.t.meta.Deferred)
	case p.t.explicitTID: // no orphan can have a newly generated tid
		err = blobs.RemoveOrphan(name, func() (bool, error) { return p.isBlob(ctx, r) })
	}
	if placed {
		p.installed = append(p.installed, name)
	}
	return err
}

// earlierBlob returns the tid of the blob that the undo record r restores, following back pointers
// until it finds a file. It returns 0 if that revision was not a blob, and an *UndoError if its
// file is missing.
func (p *pending) earlierBlob(ctx context.Context, r *pendingRecord, known *blobstore.Filter) (storage.TID, error) {
	s := p.t.s
	for pos := r.Back; ; {
		state, err := s.stateNearby(ctx, r.OID, pos, p.pos)
		if err != nil {
			return 0, err
		}
		deadline.Report(ctx)
		if !known.HasNoDirectory(r.OID) {
			if err = s.blobs.Locator().Stat(r.OID, state.TID); err == nil {
				return state.TID, nil
			}
			if !isMissing(err) {
				return 0, s.ioError("vote: look up the earlier blob", err)
			}
		}
		if state.Back == 0 {
			return 0, p.checkNotBlob(ctx, r.undone, state)
		}
		pos = state.Back
	}
}

// checkNotBlob returns an *UndoError if the revision is of the blob class.
func (p *pending) checkNotBlob(ctx context.Context, undone storage.TID, state objectState) error {
	if state.Size > datafs.MaxBlobRecord || state.Size == 0 {
		return nil
	}
	s, data := p.t.s, make([]byte, state.Size)
	if err := s.voter.headers.Peek(data, state.Data()); err != nil {
		return s.ioError("read", err)
	}
	if s.blobs.Locator().Needs(state.OID, state.TID, data) {
		const reason = "the blob to restore is missing; " +
			`in a mirror, "zeoraid verify -repair" brings it back from another backend or a backup`
		return &storage.UndoError{TID: undone, OID: state.OID, Reason: reason}
	}
	return nil
}

// removeInstalled removes the blobs of an uncommitted transaction.
func (p *pending) removeInstalled(ctx context.Context) {
	p.t.s.blobs.RemoveAborted(ctx, p.installed)
	p.installed = nil
}

// isBlob reports whether the record is of the blob class, or is encoded and may be.
func (p *pending) isBlob(ctx context.Context, r *pendingRecord) (bool, error) {
	if r.Size > datafs.MaxBlobRecord {
		return false, nil
	}
	if r.Back == 0 {
		data, err := p.t.bytes(r.body)
		return err == nil && (pickleref.IsBlob(data) || pickleref.MayBeEncodedBlob(data)), err
	}
	state, err := p.t.s.stateAt(ctx, r.OID, r.Back, p.pos)
	if err != nil || state.source.Size > datafs.MaxBlobRecord {
		return false, err
	}
	v := p.t.s.committerView(ctx, p.pos)
	data, err := v.bytesAt(state.source)
	return err == nil && (pickleref.IsBlob(data) || pickleref.MayBeEncodedBlob(data)), err
}
