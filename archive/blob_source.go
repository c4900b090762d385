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
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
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
		backend := &loadhint.Replica{Index: i, Unchecked: txlink.SumKeeperOf(s.source.Storage) == nil}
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

// doubt is the reason why a revision may no longer have its archived contents.
type doubt uint8

const (
	noDoubt doubt = iota
	// maybeChanged means that the source has changed at an unknown time, so that it may also have decayed since.
	maybeChanged
	// justChanged means that an operator has just given the source its files.
	justChanged
)

// evidence is what the archive knows about a revision, apart from its reference.
type evidence struct {
	doubt     doubt
	accepted  bool        // an operator has accepted the archived contents
	lastBreak storage.TID // for maybeChanged; see Point.lastBreak
}

// reconsider decides about a reference that is in doubt, damaged or inherited. It returns the copy that replaces
// it, or else the reference with new flags.
func (s *session) reconsider(ctx context.Context, use blobUse, known evidence) (blobRef, *blobCopy, error) {
	c, ref, why := s.compareCopies(ctx, use), use.blobRef, known.doubt
	refutesMark := c.failure == nil && (c.checked || known.accepted)
	concernsFile := heal.IsConfined(c.failure) || errtype.Is[*storage.CorruptError](c.failure)
	switch {
	case c.failure != nil && !concernsFile && c.same == nil && !c.changed():
		return ref, nil, c.failure
	case c.agree() && (refutesMark || !ref.Damaged):
		ref.Damaged, ref.Sums, ref.Inherited = false, "", false
	case c.damage != nil:
		ref.mark(c.damage)
	case why == maybeChanged && !ref.isProvisional():
		switch replaced, err := s.a.seemsReplaced(ctx, use, c, known.lastBreak); {
		case err != nil:
			return ref, nil, err
		case !replaced: // as an inherited blob, it would yield to agreement alone
			s.setDiffering(s.withDiffering(s.upkeep.differing, use))
		case c.agreeOnOther():
			return ref, &c.others[0], nil
		default:
			ref.Inherited, ref.Unconfirmed = true, true
		}
	case c.agreeOnOther() && (ref.Damaged || why == justChanged || len(c.others) > 1):
		return ref, &c.others[0], nil
	case !ref.Damaged:
		rewritten, err := s.a.isRewritten(ctx, ref, c.others)
		if err != nil || rewritten && c.agreeOnOther() {
			return ref, &c.others[0], err
		}
		if isDecay := why != justChanged && c.same != nil && !rewritten; !isDecay {
			ref.Inherited, ref.Unconfirmed = true, true
		}
	}
	return ref, nil, nil
}

// seemsReplaced reports whether a blob has changed in a restore or conversion, not by decay. No single sign suffices (rule B23).
func (a *Archive) seemsReplaced(ctx context.Context, use blobUse, c blobCopies, lastBreak storage.TID) (bool, error) {
	if c.rotten {
		return false, nil
	}
	rewritten, err := a.isRewritten(ctx, use.blobRef, c.others)
	agreed, beforeBreak := c.agreeOnOther(), use.TID.tid() < lastBreak
	return rewritten && (agreed || beforeBreak) || beforeBreak && agreed && len(c.others) > 1, err
}

// isRewritten reports whether one of the copies cannot be a decayed form of the archived blob. Decay keeps the
// length, or else the beginning.
func (a *Archive) isRewritten(ctx context.Context, ref blobRef, copies []blobCopy) (bool, error) {
	for _, c := range copies {
		if c.size > ref.Size {
			return true, nil
		} else if c.size == ref.Size {
			continue
		}
		sum := sha256.New()
		archived, err := a.openBlob(ctx, ref)
		if err == nil {
			_, err = io.CopyN(sum, archived, c.size)
			archived.Close()
		}
		if err != nil {
			return false, onlyIf(!isDamage(err), err) // the audit handles damage
		}
		if a.keys.blobHash(sum.Sum(nil)) != c.hash {
			return true, nil
		}
	}
	return false, nil
}

// hasRecord reports whether no pack has removed the revision of use from the source.
func (s *session) hasRecord(ctx context.Context, use blobUse) (bool, error) {
	id := use.id()
	rev, err := s.source.Storage.LoadBefore(ctx, id.OID, id.TID+1)
	if errtype.Is[*storage.NotFoundError](err) {
		return false, nil
	}
	return err == nil && rev.Serial == id.TID, cmp.Or(err, ctx.Err())
}
