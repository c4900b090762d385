package archive

// This file finds the archived blobs that the source no longer has as they were.

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

const (
	maxDiffering = 1000     // blobs that an alert keeps track of
	compareBytes = 64 << 20 // of blobs, which are compared with the source in addition to an eighth
)

// differs reports whether the source has the record of a blob, but a backend has other contents or
// none has the archived ones intact. The mirror itself reports a blob that only some backends lack.
func (s *session) differs(ctx context.Context, use blobUse, copies blobCopies) (bool, error) {
	switch {
	case copies.agree():
		return false, nil
	case !copies.changed() && readers.IsLocal(copies.failure): // otherwise an unreadable blob needs a repair too
		return false, copies.failure
	}
	return s.hasRecord(ctx, use)
}

// compareBlobs compares blobs of p with the source: those that have differed before, the first few,
// and an eighth of the others, which changes weekly.
func (s *session) compareBlobs(ctx context.Context, p *Point) (err error) {
	var differing []blobUse
	suspects := make(map[string]bool)
	for _, use := range s.upkeep.differing {
		suspects[use.Key] = true
	}
	check := func(use blobUse) error {
		copies := s.compareCopies(ctx, use)
		if differs, err := s.differs(ctx, use, copies); !differs || err != nil {
			return err
		}
		use.mark(copies.damage)
		differing = s.withDiffering(differing, use)
		return nil
	}
	eighth, budget := byte(time.Now().Unix()/int64(week/time.Second)%8), int64(compareBytes)
	walkErr := p.walk(ctx, 0, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		for _, ref := range e.Blobs {
			budget -= max(ref.Size, 64<<10)
			inSample := budget >= 0 || ref.name().hash[1]%8 == eighth
			if isDue := inSample || suspects[ref.Key] || ref.Inherited; ref.Key == "" || ref.Damaged || !isDue {
				continue
			}
			if err = check(blobUse{ref, e.TID}); err != nil || len(differing) >= maxDiffering {
				return false
			}
		}
		return true
	})
	if err = cmp.Or(err, walkErr); err == nil {
		s.upkeep.described = describedBlob{}
		s.setDiffering(ctx, differing)
	}
	return err
}

// withDiffering adds use to a list of differing blobs, or updates it there.
func (s *session) withDiffering(list []blobUse, use blobUse) []blobUse {
	if i := slices.IndexFunc(list, func(u blobUse) bool { return u.TID == use.TID && u.OID == use.OID }); i >= 0 {
		list[i] = use
	} else if len(list) < maxDiffering {
		s.log.Warn("blob differs from its archived copy", "oid", use.OID, "tid", use.TID.tid(), "key", use.Key)
		list = append(list, use)
	}
	return list
}

// recheckBlobs forgets the differing blobs that have been repaired or packed away.
func (s *session) recheckBlobs(ctx context.Context) error {
	var still []blobUse
	for _, use := range s.upkeep.differing {
		copies := s.compareCopies(ctx, use)
		if differs, err := s.differs(ctx, use, copies); err != nil {
			return err
		} else if differs {
			use.mark(copies.damage)
			still = append(still, use)
		}
	}
	s.upkeep.described = describedBlob{}
	s.setDiffering(ctx, still)
	return nil
}

// noteInherited raises AlertBlobsDiffer for inherited blobs, without waiting for a verification.
func (s *session) noteInherited(ctx context.Context, p provisionalBlobs) error {
	differing := slices.DeleteFunc(slices.Clone(s.upkeep.differing), func(use blobUse) bool { return use.Inherited })
	for _, use := range p.sample {
		if !use.Inherited || len(differing) >= maxDiffering {
			continue
		}
		if present, err := s.hasRecord(ctx, use); err != nil {
			return err
		} else if present {
			differing = append(differing, use)
		}
	}
	s.setDiffering(ctx, differing)
	return nil
}

// lacksMarks reports whether an archived blob has turned out to be damaged. It waits for the end of a full
// comparison, so that one base gets all marks.
func (u *upkeep) lacksMarks() bool {
	return u.comparison == nil && slices.ContainsFunc(u.differing, func(use blobUse) bool { return use.Damaged })
}

// requestMarks starts the next pass at once if that must write a base with further marks.
func (s *session) requestMarks() {
	if s.upkeep.lacksMarks() {
		s.upkeep.audited = time.Time{}
		s.Recheck()
	}
}

func (s *session) setDiffering(ctx context.Context, blobs []blobUse) {
	var alert error
	s.upkeep.differing = blobs
	if len(blobs) > 0 {
		first, how := blobs[0], ""
		hint := "the archive keeps its copies; to repair the backends, or else to learn which copies exist, run: " +
			"zeoraid verify -blobs -repair"
		if d := s.unanimousDifference(ctx, first); d.Shape != "" {
			how, hint = ", whose copy on every backend "+d.String(), damage.ArchiveChoice(first.id().OID, first.id().TID)
		}
		alert = newError(nil, hint,
			"the database has lost or changed archived blobs, such as that of object %.16s in transaction %v (%s)%s; found %d",
			first.OID, first.TID.tid(), first.Key, how, len(blobs))
	}
	s.state.update(func(st *state) { st.differing = alert })
}

// describedBlob is the latest result of unanimousDifference.
type describedBlob struct {
	id         compare.BlobID
	difference blobshape.Difference
}

// unanimousDifference describes the contents that all backends have in place of the archived ones, which no repair
// changes. It returns the zero value if there are none, or they cannot be compared.
func (s *session) unanimousDifference(ctx context.Context, use blobUse) blobshape.Difference {
	described := &s.upkeep.described
	if described.id != use.id() {
		*described = describedBlob{id: use.id()}
		if c := s.compareCopies(ctx, use); c.agreeOnOther() {
			described.difference, _ = s.a.difference(ctx, use.blobRef, c.others[0]) // it has no shape after an error
		}
	}
	return described.difference
}
