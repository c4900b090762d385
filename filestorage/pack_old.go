package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/storage"
)

// Data.fs.old and BlobDir.old end at the next pack, whatever the options are by then. A pack that writes a
// new file removes them first, to make room. Any other removes them when it ends. The exception is a pack
// that only repeats the one which has left them; see olddata.Repeating.

// resumePack completes the sweep of an interrupted pack, and returns the packer for the next one, which
// then counts as its repetition. Like newPacker, it may return nil. The caller holds s.packs.lock.
func (s *Storage) resumePack(ctx context.Context, opts storage.PackOptions) (*packer, error) {
	interrupted := s.packs.interrupted || exists(s.path+unsweptSuffix)
	s.packs.interrupted = false
	s.resumeSweep(ctx)
	p, err := s.newPacker(ctx, opts)
	if p != nil {
		repeats := interrupted || olddata.IsRepeating(ctx)
		p.keepsOld = repeats && !s.packs.dropOld
	}
	return p, err
}

// removeOld removes the files from before the previous pack.
func (p *packer) removeOld() error {
	s := p.s
	defer s.packs.oldFiles.Forget()
	if err := p.removeReal(oldSuffix); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	if s.blobs != nil {
		if err := s.blobs.RemoveOld(p.ctx, s.blobsInLog(p.ctx), p.interrupted); err != nil {
			return err
		}
	}
	if err := s.removeOldSums(); err != nil {
		return s.ioError("pack: remove the checksums of the old file", err)
	}
	return nil
}

// blobsInLog returns a function that reports whether the log may have the record of a blob. It reads the revisions of an
// object once for consecutive calls.
func (s *Storage) blobsInLog(ctx context.Context) func(blobstore.Name) (bool, error) {
	var oid storage.OID
	var serials map[storage.TID]bool
	return func(name blobstore.Name) (found bool, err error) {
		if serials == nil || oid != name.OID {
			oid = name.OID
			serials, err = s.serialsOf(ctx, oid)
		}
		// A pack frees the sums of the blobs that it drops, so few need the slow search.
		if found = serials[name.TID]; !found && err == nil && s.blobs.HasSums(name) {
			found, err = s.hasRecord(ctx, oid, name.TID)
		}
		if isUnreadable(err) {
			serials = nil
			return true, nil
		}
		return found, err
	}
}

// serialsOf returns the tids of the revisions of oid.
func (s *Storage) serialsOf(ctx context.Context, oid storage.OID) (map[storage.TID]bool, error) {
	sc := s.scratches.get()
	defer s.scratches.Put(sc)
	for {
		pos, v, err := s.locate(ctx, oid, sc)
		if err != nil {
			return nil, err
		}
		serials := make(map[storage.TID]bool)
		for pos != 0 && err == nil {
			var h datafs.RecordHeader
			if h, _, err = v.recordAt(pos, v.end, oid, sc.buf[:datafs.MaxRecordHeaderLen]); err == nil {
				serials[h.TID], pos, err = true, h.Prev, ctx.Err()
			}
		}
		if !v.leave(sc) {
			return serials, err
		}
	}
}

// repeatsInVain reports whether p repeats a pack that has left an old file, and would free nothing.
func (p *packer) repeatsInVain() (bool, error) {
	if !p.keepsOld || !exists(p.s.data.RealPath()+oldSuffix) {
		return false, nil
	}
	step, advance := p.step, p.advance
	defer func() { p.step, p.advance = step, advance }()
	p.step = nil // the progress does not allow for this pass
	return (&estimate{packer: p}).run()
}

// cleanUp is the last step of a pack that has succeeded.
func (p *packer) cleanUp() error {
	defer p.s.packs.oldFiles.Forget()
	switched := p.out.Installed()
	unswept := exists(p.s.path + unsweptSuffix) // the old file may then be the only complete one
	if switched {
		p.s.saveOldSums(p.src)
		p.s.saveOldBlobSums()
	} else if !p.keepsOld && !unswept {
		if err := p.removeOld(); err != nil {
			return err
		}
	}
	return p.removeBlobs()
}
