package filestorage

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/pickleref"
)

// removeOrphan removes a file that a transaction with this tid left, which was never
// committed, so that it does not become part of the one that is. The blob of a record that comes
// without it, as others have lost it, is none: it may be the last copy.
func (p *pending) removeOrphan(ctx context.Context, r *pendingRecord) error {
	s := p.t.s
	path := s.blobs.file(r.oid, p.tid)
	if _, err := os.Lstat(path); isMissing(err) {
		return nil // nearly always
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

// isBlob tells whether the class of the record is that of blobs.
func (p *pending) isBlob(ctx context.Context, r *pendingRecord) (bool, error) {
	if r.size > maxBlobRecord {
		return false, nil
	}
	if r.back == 0 {
		data, err := p.t.bytes(r.body)
		return err == nil && pickleref.IsBlob(data), err
	}
	state, err := p.t.s.stateAt(ctx, r.oid, r.back, p.pos)
	if err != nil || state.source.size > maxBlobRecord {
		return false, err
	}
	v := p.t.s.committerView(p.pos)
	data, err := v.bytesAt(state.source)
	return err == nil && pickleref.IsBlob(data), err
}
