package blobstore

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob that a comparison has proved cut gets the damage mark, so that the proof outlasts the backend with the whole
// copy. Its new sums rest only on the lengths, so it still takes a repair to overwrite the file (rule V14).

// MarkCut gives a blob the sums of its whole copy on an in-sync backend, and records its own contents as damaged. It
// does nothing unless it finds both copies as described, which it does not below a wrapper that changes blobs. s may be nil.
func (s *Store) MarkCut(ctx context.Context, cut heal.CutBlob) error {
	if s == nil || s.opts.ReadOnly || !s.hasPeers() {
		return nil
	}
	name := Name{cut.OID, cut.TID}
	f, err := s.openSummed(heal.WithMode(ctx, heal.Unchecked), name, false)
	if err != nil {
		return err
	}
	file := s.newReader(ctx, f)
	defer file.Close()
	own, err := sumsIfEqual(ctx, file, cut.Part)
	if own == nil {
		return err
	}
	whole, err := s.sumsOnPeer(ctx, name, cut.Whole)
	if whole == nil {
		return err
	}
	table := s.dir.table
	err = s.ifUnchanged(ctx, f, func() error {
		return errors.Join(table.put(name.lost(), own.with(copied|cutShort)), table.put(name, whole), table.sync())
	})
	if err != nil {
		return err
	}
	s.opts.Peers.Report(heal.Fault{
		Path: f.Name(), Offset: own.size, Length: whole.size - own.size, Blob: true, OID: name.OID, TID: name.TID, Outcome: heal.Reported,
	})
	return nil
}

// leaveCut keeps a marked file for a repair. A verification gets it as it is, and any other reader the whole blob. Its
// results are those of examine.
func (r *rebuild) leaveCut(ctx context.Context) (usable bool, _ error) {
	r.report(heal.Fault{Outcome: heal.Reported}, nil)
	if heal.IsDirect(ctx) && !heal.IsCopying(ctx) {
		return r.passOn(ctx, false)
	}
	if err := r.complete(ctx); err != nil {
		return false, r.s.postponed(r.f.name, "its whole copy cannot be read: "+err.Error())
	}
	return r.standIn(ctx)
}

// sumsOnPeer returns the sums of the contents want, or nil if no in-sync backend supplies them.
func (s *Store) sumsOnPeer(ctx context.Context, name Name, want storage.BlobSum) (_ *sums, failure error) {
	for source, err := range s.opts.Peers.Sources(ctx) {
		if err != nil || !heal.IsInSync(source) {
			continue
		}
		blob, err := source.OpenBlob(heal.WithMode(ctx, heal.Strict), name.OID, name.TID)
		var sum *sums
		if err == nil {
			sum, err = sumsIfEqual(ctx, blob, want)
			_ = blob.Close() // it was only read
		}
		if sum != nil {
			return sum, nil
		}
		failure = errors.Join(failure, unlessAnswer(err))
	}
	return nil, failure
}

// sumsIfEqual returns the sums of blob, or nil if it has other contents than want.
func sumsIfEqual(ctx context.Context, blob io.Reader, want storage.BlobSum) (*sums, error) {
	sum, hash, buf := new(sums), sha256.New(), make([]byte, bufferSize)
	for ctx.Err() == nil {
		b, err := readFull(ctx, blob, buf)
		sum.add(b)
		hash.Write(b)
		switch {
		case err == io.EOF && [sha256.Size]byte(hash.Sum(nil)) == want.SHA256:
			return sum, nil
		case err == io.EOF:
			return nil, nil
		case err != nil:
			return nil, err
		}
	}
	return nil, ctx.Err()
}
