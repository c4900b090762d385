package archive

// This file reads the blobs of the source, and decides whether their contents replace archived ones (rules B10, B22).

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

type blobOpener = func(context.Context) (io.ReadCloser, error)

// sourceBlob reads a blob of the source. A damaged one ends like any other, and then has damage set.
type sourceBlob struct {
	io.ReadCloser
	damage *heal.DamagedBlobError
}

// openSource is the only way in which the archiver opens a blob of its source.
func openSource(ctx context.Context, open blobOpener) (*sourceBlob, error) {
	blob, err := open(heal.ForCopy(ctx))
	if err != nil {
		return nil, err
	}
	return &sourceBlob{ReadCloser: blob}, nil
}

// Read implements io.Reader.
func (b *sourceBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if damage := heal.DamageOf(err); damage != nil {
		b.damage, err = damage, io.EOF
	}
	return n, err
}

// opener returns the opener of a revision on one backend, or on any if that is nil.
func (s *session) opener(use blobUse, backend *loadhint.Replica) blobOpener {
	return func(ctx context.Context) (io.ReadCloser, error) {
		oid, err := storage.ParseOID(use.OID)
		loader, unsupported := storage.Can[storage.BlobLoader](s.source.Storage)
		if err != nil || unsupported != nil {
			return nil, &storage.NotFoundError{OID: oid, Serial: use.TID.tid()}
		}
		return loader.OpenBlob(loadhint.WithReplica(ctx, backend), oid, use.TID.tid())
	}
}

// blobCopy describes a blob of the source.
type blobCopy struct {
	open   blobOpener
	hash   blobHash
	size   int64
	damage *heal.DamagedBlobError
}

// hashBlob reads a blob of the source. If the blob is small, it leaves the contents in buf,
// which may be nil.
func (a *Archive) hashBlob(ctx context.Context, open blobOpener, buf *bytes.Buffer) (blobCopy, error) {
	blob, err := openSource(ctx, open)
	if err != nil {
		return blobCopy{}, err
	}
	defer blob.Close()
	var size int64
	sum := sha256.New()
	if buf != nil {
		buf.Reset()
		if size, err = buf.ReadFrom(io.LimitReader(blob, smallBlobBytes+1)); err != nil {
			return blobCopy{}, err
		}
		sum.Write(buf.Bytes())
	}
	if buf == nil || size > smallBlobBytes {
		var rest int64
		rest, err = io.Copy(sum, readers.WithContext(ctx, blob))
		size += rest
	}
	return blobCopy{open, a.keys.blobHash(sum.Sum(nil)), size, blob.damage}, err
}

// blobCopies is how the backends' copies of a blob relate to the archived one.
type blobCopies struct {
	same    blobOpener             // of a copy with the archived contents, or nil
	damage  *heal.DamagedBlobError // set if those contents fail a backend's sums
	checked bool                   // a backend that can signal damage has those contents
	others  []blobCopy             // with other contents that fail no sums
	rotten  bool                   // a copy has other contents, and fails its sums
	failure error                  // of a backend that could not be read; a local error takes precedence
}

func (c blobCopies) changed() bool { return c.rotten || len(c.others) > 0 }

// agree reports whether all copies that were read have the archived contents, intact.
func (c blobCopies) agree() bool { return c.same != nil && c.damage == nil && !c.changed() }

// agreeOnOther reports whether all copies have the same intact contents, which are not the archived ones.
func (c blobCopies) agreeOnOther() bool {
	onlyOthers := len(c.others) > 0 && c.same == nil && !c.rotten && c.failure == nil
	return onlyOthers && !slices.ContainsFunc(c.others, func(o blobCopy) bool { return o.hash != c.others[0].hash })
}

// compareCopies compares a blob with its copy on each backend of the source.
func (s *session) compareCopies(ctx context.Context, use blobUse) (all blobCopies) {
	for i, n := 0, 1; i < n; i++ {
		backend := &loadhint.Replica{Index: i, Unchecked: native.Of(s.source.Storage).Sums == nil}
		c, err := s.a.hashBlob(ctx, s.opener(use, backend), nil)
		switch n = max(n, backend.Count); {
		case errtype.Is[*storage.NotFoundError](err):
		case err != nil:
			if !readers.IsLocal(all.failure) {
				all.failure = err
			}
		case c.hash == use.name().hash:
			all.same, all.damage = c.open, cmp.Or(all.damage, c.damage)
			all.checked = all.checked || !backend.Unchecked
		case c.damage != nil:
			all.rotten = true
		default:
			all.others = append(all.others, c)
		}
	}
	return all
}

// confirm returns use without Unconfirmed if the source has several backends, and all agree with it. One of them may
// also know that the contents, which another has supplied, are damaged.
func (s *session) confirm(ctx context.Context, use blobUse) blobRef {
	if len(backendsOf(s.source.Storage)) > 1 {
		copies := s.compareCopies(ctx, use)
		use.Unconfirmed = !copies.agree() || copies.failure != nil
		use.mark(copies.damage)
	}
	return use.blobRef
}

// reconsider decides about a reference that is in doubt, damaged or inherited. It returns the copy that replaces
// it, or else the reference with new flags. accepted means that an operator has accepted the archived contents.
func (s *session) reconsider(ctx context.Context, use blobUse, accepted bool) (blobRef, *blobCopy, error) {
	c, ref := s.compareCopies(ctx, use), use.blobRef
	refutesMark := c.failure == nil && (c.checked || accepted)
	concernsFile := heal.IsConfined(c.failure) || errtype.Is[*storage.CorruptError](c.failure)
	switch {
	case c.failure != nil && !concernsFile && c.same == nil && !c.changed():
		return ref, nil, c.failure
	case c.agree() && (refutesMark || !ref.Damaged):
		ref.Damaged, ref.Sums, ref.Inherited = false, "", false
		return ref, nil, nil
	case c.damage != nil:
		ref.mark(c.damage)
		return ref, nil, nil
	}
	switch better, err := s.a.anyReplaces(ctx, ref, c.others); {
	case err != nil:
		return ref, nil, err
	case better && c.agreeOnOther():
		return ref, &c.others[0], nil
	case !ref.Damaged && (better || c.same == nil): // otherwise one backend has decayed, and the archive keeps its vote
		ref.Inherited, ref.Unconfirmed = true, true
	}
	return ref, nil, nil
}

// anyReplaces reports whether one of the copies would replace the archived blob if all backends had it.
func (a *Archive) anyReplaces(ctx context.Context, ref blobRef, copies []blobCopy) (bool, error) {
	if ref.Damaged { // its shape shows nothing, so it is not downloaded
		return len(copies) > 0 && blobshape.Replaces("", blobshape.MarkedArchive), nil
	}
	for i, c := range copies {
		if i > 0 && c.hash == copies[0].hash {
			continue
		}
		d, err := a.difference(ctx, ref, c)
		if err != nil {
			return false, onlyIf(!isDamage(err), err) // the audit handles damage
		}
		if blobshape.Replaces(d.Shape, blobshape.Archive) {
			return true, nil
		}
	}
	return false, nil
}

// difference describes c, which has other contents than the archived blob.
func (a *Archive) difference(ctx context.Context, ref blobRef, c blobCopy) (d blobshape.Difference, err error) {
	if d = (blobshape.Difference{Shape: blobshape.Flipped, Known: ref.Size, Size: c.size}); d.Known != d.Size {
		d.Shape, err = blobshape.Compare(
			func() (io.ReadCloser, error) { return a.openBlob(ctx, ref) },
			func() (io.ReadCloser, error) { return openSource(ctx, c.open) })
	}
	return d, err
}

// hasRecord reports whether no pack has removed the revision of use from the source.
func (s *session) hasRecord(ctx context.Context, use blobUse) (bool, error) {
	id := use.id()
	rev, err := s.source.Storage.LoadBefore(heal.ForCopy(ctx), id.OID, id.TID+1)
	if errtype.Is[*storage.NotFoundError](err) {
		return false, nil
	}
	return err == nil && rev.Serial == id.TID, cmp.Or(err, ctx.Err())
}
