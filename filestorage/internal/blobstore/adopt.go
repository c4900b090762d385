package blobstore

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// This file finds the blobs that lack sums, records new ones (rule Q5), and marks those that may belong to another
// database (rule Q10).

// MaintainSums makes the table again if necessary. It reports whether the number of blobs without sums may have
// changed since the previous call, other than by an adoption.
func (s *Store) MaintainSums() (changed bool, _ error) {
	err := s.dir.table.maintain()
	s.dir.table.report(err)
	return s.dir.table.reduced.Swap(false), err
}

// MetUnsummed reports whether a checked read has found no sums since the previous call.
func (s *Store) MetUnsummed() bool { return s.metUnsummed.Swap(false) }

// LacksSums reports whether a blob is a regular file without sums.
func (s *Store) LacksSums(name Name) bool {
	if s.dir.table.get(name) != nil {
		return false
	}
	info, err := os.Stat(s.dir.file(name.OID, name.TID))
	return err == nil && info.Mode().IsRegular()
}

// ListUnsummed counts all blobs, and lists those for which LacksSums holds.
func (s *Store) ListUnsummed(ctx context.Context) (total int64, names []Name, err error) {
	err = s.each(ctx, func(name Name) error {
		total++
		if s.LacksSums(name) {
			names = append(names, name)
		}
		storage.StillOpening(ctx)
		return nil
	})
	return total, names, err
}

// candidate is a closed file that may get the sums of its contents.
type candidate struct {
	*summedFile
	have sums
}

// Adopt records the sums of the first of names, until it has read maxBytes, and returns how many it has handled.
// With compare, it adopts only what an in-sync backend has too. Otherwise the caller has established that the contents
// are right. It skips blobs that have sums, are missing or cannot be read. See SyncSums for the durability.
func (s *Store) Adopt(ctx context.Context, names []Name, maxBytes int64, compare bool) (handled int, bytes int64, err error) {
	var right []candidate
	for ; handled < len(names) && bytes < maxBytes; handled++ {
		deadline.Report(ctx)
		if !compare {
			if c := s.verifiedCandidate(ctx, names[handled]); c != nil {
				right = append(right, *c)
				continue
			}
		}
		c, err := s.readCandidate(ctx, names[handled], false)
		if err != nil {
			return handled, bytes, s.opts.IOError("record blob checksums", err)
		}
		if c != nil {
			right, bytes = append(right, *c), bytes+c.have.size
		}
	}
	var unreachable error
	if compare {
		right, unreachable = s.shared(ctx, right)
	}
	for _, c := range right {
		if err := s.adopt(ctx, &c); err != nil && !errors.Is(err, errChanged) {
			return handled, bytes, s.opts.IOError("record blob checksums", err)
		}
	}
	return handled, bytes, unreachable
}

func (s *Store) adopt(ctx context.Context, c *candidate) error {
	return s.ifUnchanged(ctx, c.summedFile, func() error { return s.dir.table.put(c.name, &c.have) })
}

// rereadsInFlight is the number of blobs that AdoptEqual reads at once, because direct reads have no read-ahead.
const rereadsInFlight = 4

// AdoptEqual implements [sumkeeper.CopyConfirmer.RereadBlobs] for about maxBytes. s may be nil.
func (s *Store) AdoptEqual(ctx context.Context, copies []sumkeeper.BlobDigest, maxBytes int64) (sumkeeper.BlobsReread, error) {
	if s == nil {
		return sumkeeper.BlobsReread{}, nil
	}
	var handled int
	var bytes atomic.Int64
	var reads errgroup.Group
	for reads.SetLimit(rereadsInFlight); handled < len(copies) && bytes.Load() < maxBytes; handled++ {
		other := copies[handled]
		reads.Go(func() error {
			n, err := s.adoptIfEqual(ctx, other)
			bytes.Add(n)
			return err
		})
	}
	err := reads.Wait()
	if err != nil && !errors.Is(err, errChanged) {
		return sumkeeper.BlobsReread{}, s.opts.IOError("record blob checksums", err)
	}
	return sumkeeper.BlobsReread{Count: int64(handled), Bytes: bytes.Load(), Equal: err == nil}, nil
}

// adoptIfEqual returns errChanged unless a blob has the sums of its copy, or now gets them.
func (s *Store) adoptIfEqual(ctx context.Context, other sumkeeper.BlobDigest) (read int64, _ error) {
	name := Name{storage.OID(other.OID), storage.TID(other.TID)}
	c, err := s.readCandidate(ctx, name, false)
	switch {
	case err != nil:
		return 0, err
	case c != nil && c.have.listed() == other.Sum:
		return c.have.size, s.adopt(ctx, c)
	case c != nil:
		return c.have.size, errChanged
	}
	if own := s.dir.table.get(name); own == nil || own.is(unconfirmed) || own.listed() != other.Sum {
		return 0, errChanged
	}
	return 0, nil
}

func (s *Store) readCandidate(ctx context.Context, name Name, ignoreSums bool) (*candidate, error) {
	f, err := s.openSummed(ctx, name, false)
	isUnreadable := errtype.Is[*storage.NotFoundError](err) || errors.Is(err, os.ErrPermission)
	if isUnreadable || errtype.Is[*storage.InvalidError](err) || heal.IsConfined(err) { // a verification reports it
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer s.release(f.File)
	f.want = nil
	if f.hasSums && !ignoreSums {
		return nil, nil
	}
	found, err := s.scan(ctx, f)
	if err != nil && !osfile.IsFaultOfFile(err) {
		return nil, err
	}
	if err != nil || found.readError {
		return nil, nil
	}
	return &candidate{f, found.have}, nil
}

// shared returns the candidates whose contents an in-sync backend has, and finds intact. It returns an error too if
// any other is left, and no backend has answered for it.
func (s *Store) shared(ctx context.Context, pending []candidate) (shared []candidate, unreachable error) {
	if len(pending) == 0 {
		return nil, nil
	}
	buf := s.buffers.get(bufferSize)
	answered := false
	for source, err := range s.opts.Peers.Sources(ctx) {
		if err == nil && !heal.IsInSync(source) {
			break
		}
		pending = slices.DeleteFunc(pending, func(c candidate) (agrees bool) {
			if err == nil {
				if agrees, err = c.isOn(ctx, source, *buf); heal.IsConfined(err) { // it says nothing about the other blobs
					err = nil
				}
			}
			if agrees {
				shared = append(shared, c)
			}
			return agrees
		})
		answered, unreachable = answered || err == nil, errors.Join(unreachable, err)
		if len(pending) == 0 {
			break
		}
	}
	if unreachable == nil { // an abandoned read keeps it
		s.buffers.put(buf)
	}
	if answered {
		return shared, nil
	}
	return shared, unreachable
}

// isOn reports whether source has the contents of c. An error means that source is unreachable.
func (c candidate) isOn(ctx context.Context, source heal.Source, buf []byte) (bool, error) {
	blob, err := source.OpenBlob(heal.WithMode(ctx, heal.Strict), c.name.OID, c.name.TID)
	if err != nil {
		return false, unlessAnswer(err)
	}
	defer blob.Close()
	var theirs sums
	for err == nil && theirs.size <= c.have.size {
		var b []byte
		b, err = readFull(ctx, blob, buf)
		theirs.add(b)
	}
	if err == io.EOF {
		return theirs.equal(&c.have), nil
	}
	return false, unlessAnswer(err)
}

// unlessAnswer returns the error of a source, or nil if that only means that it has no intact copy.
func unlessAnswer(err error) error {
	if errtype.Is[*storage.CorruptError](err) || errtype.Is[*storage.NotFoundError](err) || errtype.Is[*storage.UnsupportedError](err) {
		return nil
	}
	return err
}

// Distrust precedes the opening of a log that may not be the one for which the sums of the blobs were recorded. It
// removes a table of version 0.7 from blobDir, which may be empty, and marks all other sums as unconfirmed, or else
// removes them too.
func Distrust(ctx context.Context, dataFile, blobDir string, sync bool) error {
	var failure error
	t := openTable(dataFile, sync, func(err error) { failure = err })
	_ = t.sweep(func() error { storage.StillOpening(ctx); return nil }, func(s *slot) {
		if s.isIntact() {
			s.setFlags(s.flags() | unconfirmed)
		}
	})
	t.close()
	if failure != nil {
		failure = ignoreMissing(os.Remove(t.path()))
	}
	if HasLegacySums(blobDir) {
		d := directory{path: blobDir, sync: sync, syncFile: (*os.File).Sync}
		failure = errors.Join(failure, d.removeReleased())
	}
	return failure
}

// Confirm reverses Distrust after every blob has been read with checks, except for the blobs that have failed theirs.
// s may be nil.
func (s *Store) Confirm(ctx context.Context) error {
	if s == nil {
		return nil
	}
	t := s.dir.table
	return t.sweep(func() error { storage.StillOpening(ctx); return ctx.Err() }, func(s *slot) {
		if s.flags()&unconfirmed != 0 && s.isIntact() && t.get(s.name().lost()) == nil {
			s.setFlags(s.flags() &^ unconfirmed)
		}
	})
}
