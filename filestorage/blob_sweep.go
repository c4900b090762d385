package filestorage

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

// A pack removes blobs when its file is in place already. If it is interrupted there, nobody
// would know any more which blobs are of no use. So from before the switch until they are
// removed there is a file Data.fs.unswept, and the old file is kept, whatever the options say.
// The next Open, or pack, finishes the work with it.
//
// By then the data file may be another one: a new one, which a recovery fills, or one from a backup. What
// its log does not know may be all that is left of something. So the note holds the last transaction
// of the packed file, and nothing is removed, the old file neither, while the log lacks that. A
// recovery brings it, and the Open or pack after that cleans up.
const unsweptSuffix = ".unswept"

// writeSweepMarker says that the blobs of the old file are to be removed. The packed one has no other
// name yet than that of a pack.
func (s *Storage) writeSweepMarker() error {
	f, err := s.dir.Create(s.path + unsweptSuffix)
	if err != nil {
		return err
	}
	if last, err := lastTIDOf(s.realPath + packSuffix); err == nil {
		_, _ = f.WriteAt([]byte(last.String()), 0) // an empty note nearly always does, too: a full disk is to be packed
	}
	return f.Close()
}

// lastPacked returns the last transaction of the file that the interrupted pack has made. Where the
// note does not tell, as those of earlier versions, it is taken to be that of the old file: the pack has
// dropped it only if all of it was garbage.
func (s *Storage) lastPacked() (storage.TID, error) {
	note, err := os.ReadFile(s.path + unsweptSuffix)
	if err != nil {
		return 0, err
	}
	if last, err := storage.ParseTID(string(note)); err == nil {
		return last, nil
	}
	return lastTIDOf(s.realPath + oldSuffix)
}

// lastTIDOf returns the last transaction of the data file at path.
func lastTIDOf(path string) (last storage.TID, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	w := window{r: f, end: info.Size(), back: true}
	h, bad, err := w.before(info.Size())
	if bad != nil {
		err = fmt.Errorf("%s: %s", path, bad.reason)
	}
	return h.tid, err
}

// checkPackedLog returns an error unless the log has what the interrupted pack has left.
func (s *Storage) checkPackedLog(ctx context.Context) error {
	last, err := s.lastPacked()
	if err != nil {
		return err
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	pos, err := r.exact(last)
	if err == nil && pos == 0 {
		err = fmt.Errorf("the data file lacks transaction %v: it is incomplete or is not the file that was packed", last)
	}
	return err
}

// finishSweep says that they are.
func (s *Storage) finishSweep() error {
	if s.dropOld {
		if err := removeIfExists(s.dir, s.realPath+oldSuffix); err != nil {
			return err
		}
	}
	return removeIfExists(s.dir, s.path+unsweptSuffix)
}

// startSweep finishes in the background what a pack left. Open calls it.
func (s *Storage) startSweep() {
	if !exists(s.path + unsweptSuffix) {
		return
	}
	s.calls.Go(func() { // ends soon when the storage is closed
		select {
		case s.packing <- struct{}{}:
			defer func() { <-s.packing }()
			s.resumeSweep(context.Background())
		case <-s.closing:
		}
	})
}

// resumeSweep removes the blobs that an interrupted pack should have removed. The caller holds
// packing.
func (s *Storage) resumeSweep(ctx context.Context) {
	if !exists(s.path+unsweptSuffix) || s.blobs == nil {
		return
	}
	n, err := s.sweepOldFile(ctx, s.realPath+oldSuffix)
	if err == nil || isMissing(err) {
		err = s.finishSweep()
	}
	if err != nil {
		s.log.Warn("failed to remove blobs left by a pack", "backend", s.path, "err", err)
		return
	}
	s.log.Info("removed blobs left by an interrupted pack", "backend", s.path, "blobs", n)
}

// sweepOldFile removes the blobs that only the file at old has, and returns how many they were.
func (s *Storage) sweepOldFile(ctx context.Context, old string) (n int, err error) {
	f, err := os.Open(old)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := s.checkPackedLog(ctx); err != nil {
		return 0, err
	}
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	p := &packer{s: s, ctx: ctx, f: f, w: window{r: f, buf: make([]byte, packBuffer)}}
	p.grow(info.Size())
	names, err := s.blobs.list(ctx)
	if err != nil {
		return 0, err
	}
	return p.sweep(names, true, false)
}
