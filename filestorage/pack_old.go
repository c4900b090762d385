package filestorage

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/storage"
)

// Data.fs.old and BlobDir.old end at the next pack, whatever the options are by then. A pack that writes a
// new file removes them first, to make room. Any other removes them when it ends. The exception is a pack
// that only repeats the one which has left them; see olddata.Repeating.

// resumePack completes the sweep of an interrupted pack, and returns the packer for the next one, which
// then counts as its repetition. Like newPacker, it may return nil. The caller holds s.packing.
func (s *Storage) resumePack(ctx context.Context, opts storage.PackOptions) (*packer, error) {
	interrupted := s.packInterrupted || exists(s.path+unsweptSuffix)
	s.packInterrupted = false
	s.resumeSweep(ctx)
	p, err := s.newPacker(ctx, opts)
	if p != nil {
		repeats := interrupted || olddata.IsRepeating(ctx)
		p.keepsOld = repeats && !s.dropOld
	}
	return p, err
}

// removeOld removes the files from before the previous pack.
func (p *packer) removeOld() error {
	s := p.s
	defer s.oldFiles.Forget()
	if err := p.removeReal(oldSuffix); err != nil {
		return s.ioError("pack: remove the old file", err)
	}
	if s.blobs == nil {
		return nil
	}
	old := s.blobs.old().path
	if err := p.removeTree(old); err != nil {
		if err := p.interrupted(); err != nil {
			return err
		}
		// Another user may own some of them, which must not prevent packs.
		s.log.Warn("failed to remove the blobs of the previous pack", "backend", s.path, "directory", old, "err", err)
	}
	return nil
}

// removeTree is os.RemoveAll for a tree that is too large to be removed without interruption.
func (p *packer) removeTree(path string) error {
	if err := p.interrupted(); err != nil {
		return err
	}
	deadline.Report(p.ctx)
	if info, err := os.Lstat(path); err == nil && info.IsDir() {
		entries, _ := os.ReadDir(path) // RemoveAll reports the error
		for _, e := range entries {
			if e.IsDir() && p.removeTree(filepath.Join(path, e.Name())) != nil && p.interrupted() != nil {
				return p.interrupted()
			}
		}
	}
	return os.RemoveAll(path)
}

// repeatsInVain reports whether p repeats a pack that has left an old file, and would free nothing.
func (p *packer) repeatsInVain() (bool, error) {
	if !p.keepsOld || !exists(p.s.realPath+oldSuffix) {
		return false, nil
	}
	step, advance := p.step, p.advance
	defer func() { p.step, p.advance = step, advance }()
	p.step = nil // the progress does not allow for this pass
	return (&estimate{packer: p}).run()
}

// cleanUp is the last step of a pack that has succeeded.
func (p *packer) cleanUp() error {
	defer p.s.oldFiles.Forget()
	switched := p.out != nil && p.out.adopted
	unswept := exists(p.s.path + unsweptSuffix) // the old file may then be the only complete one
	if !switched && !p.keepsOld && !unswept {
		if err := p.removeOld(); err != nil {
			return err
		}
	}
	return p.removeBlobs()
}
