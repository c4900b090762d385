package filestorage

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// installBlobs gives the transaction's blobs their final names, which are durable unless the
// transaction is deferred. Bulk blobs are renamed later. The caller holds the commit lock.
func (p *pending) installBlobs(ctx context.Context) error {
	if p.t.s.blobs == nil {
		return nil
	}
	for i := range p.records {
		r := &p.records[i]
		if filter := p.t.s.orphanFilter; r.blob == nil && r.undone == 0 && filter != nil && filter.excludes(r.oid) {
			continue // nearly all records
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := p.installBlob(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

func (p *pending) installBlob(ctx context.Context, r *pendingRecord) error {
	s, d := p.t.s, p.t.s.blobs
	var final string
	var place func() error
	switch {
	case r.blob != nil && r.blob.bulk != nil:
		r.blob.bulk.final = d.file(r.oid, p.tid)
		s.orphanFilter.add(r.oid)
		return nil
	case r.blob != nil:
		if r.blob.synced != nil { // a file under its final name is always complete, even after a crash
			if err := <-r.blob.synced; err != nil {
				return err
			}
		}
		final = d.file(r.oid, p.tid)
		place = func() error { return d.move(r.blob.temp, final) }
	case r.undone != 0 && r.back != 0:
		from, err := p.earlierBlob(ctx, r)
		if err != nil {
			return err
		}
		if from != "" {
			final = d.file(r.oid, p.tid)
			place = func() error { return d.link(from, final) }
		}
	}
	if place == nil {
		if !p.t.explicitTID {
			return nil // no orphan can have a newly generated tid
		}
		if !s.orphanFilter.mayHave(r.oid) {
			return nil
		}
		return p.removeOrphan(ctx, r)
	}
	s.orphanFilter.add(r.oid)
	placed := false
	if err := d.place(r.oid, p.t.meta.Deferred, func() error { err := place(); placed = err == nil; return err }); err != nil {
		if placed { // only its directory could not be synced
			_ = os.Remove(final)
		}
		return s.ioError("vote: move blob into place", err)
	}
	if r.blob != nil {
		r.blob.installed = true
	}
	p.installed = append(p.installed, blobName{r.oid, p.tid})
	deadline.Report(ctx)
	if p.t.meta.Deferred {
		d.syncLater(filepath.Dir(final))
	} else if err := d.syncDir(filepath.Dir(final)); err != nil {
		err = s.ioError("vote: move blob into place", err)
		if !osfile.IsFull(err) && !readers.IsLocal(err) { // a later fsync could falsely report success
			s.fail("blob fsync failed", err)
		}
		return err
	}
	return nil
}

// earlierBlob returns the path of the blob that the undo record r restores, following back pointers
// until it finds a file. It returns "" if that revision was not a blob, and an *UndoError if its
// file is missing.
func (p *pending) earlierBlob(ctx context.Context, r *pendingRecord) (string, error) {
	s := p.t.s
	for pos := r.back; ; {
		state, err := s.stateAt(ctx, r.oid, pos, p.pos)
		if err != nil {
			return "", err
		}
		path := s.blobs.file(r.oid, state.tid)
		if _, err = os.Stat(path); err == nil {
			return path, nil
		}
		if !isMissing(err) {
			return "", s.ioError("vote: look up the earlier blob", err)
		}
		if state.back == 0 {
			return "", p.checkNotBlob(r.undone, state)
		}
		pos = state.back
	}
}

// maxBlobRecord exceeds the length of any blob's record, which holds a class and no state.
const maxBlobRecord = 1 << 10

// checkNotBlob returns an *UndoError if the revision is of the blob class.
func (p *pending) checkNotBlob(undone storage.TID, state objectState) error {
	if state.size > maxBlobRecord {
		return nil
	}
	v := p.t.s.committerView(p.pos)
	data, err := v.bytesAt(state.recordHeader)
	if err == nil && needsBlob(data, state.oid, state.tid, p.t.s.blobs.file) {
		return &storage.UndoError{TID: undone, OID: state.oid, Reason: "the blob to restore is missing"}
	}
	return err
}

// removeInstalled removes the blobs of an uncommitted transaction. A failure is only logged,
// because orphaned files are harmless.
func (p *pending) removeInstalled() {
	d := p.t.s.blobs
	for _, b := range p.installed {
		if err := ignoreMissing(os.Remove(d.file(b.oid, b.tid))); err != nil {
			p.t.s.log.Warn("failed to remove the blob of an aborted transaction", "backend", p.t.s.path, "oid", b.oid, "tid", b.tid, "err", err)
		}
	}
	p.installed = nil
}

// removeOrphan removes a file left by an uncommitted transaction with the same tid, so that the
// file does not become part of this transaction. If the record is of the blob class, the file
// stays: the other replicas have lost the blob, and this may be the last copy.
func (p *pending) removeOrphan(ctx context.Context, r *pendingRecord) error {
	s := p.t.s
	path := s.blobs.file(r.oid, p.tid)
	if _, err := os.Lstat(path); err != nil {
		return nil // usually it is missing; an unreadable directory must not stop the commits that have no blobs
	}
	if lost, err := p.isBlob(ctx, r); lost || err != nil {
		return err
	}
	err := os.Remove(path)
	if err == nil {
		err = s.blobs.syncDir(filepath.Dir(path))
	}
	if err != nil {
		return s.ioError("vote: remove orphaned blob", err)
	}
	return nil
}

// isBlob reports whether the record is of the blob class, or is encoded and may be.
func (p *pending) isBlob(ctx context.Context, r *pendingRecord) (bool, error) {
	if r.size > maxBlobRecord {
		return false, nil
	}
	if r.back == 0 {
		data, err := p.t.bytes(r.body)
		return err == nil && (pickleref.IsBlob(data) || pickleref.MayBeEncodedBlob(data)), err
	}
	state, err := p.t.s.stateAt(ctx, r.oid, r.back, p.pos)
	if err != nil || state.source.size > maxBlobRecord {
		return false, err
	}
	v := p.t.s.committerView(p.pos)
	data, err := v.bytesAt(state.source)
	return err == nil && (pickleref.IsBlob(data) || pickleref.MayBeEncodedBlob(data)), err
}
