package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// unlisted returns the bases of h that have no usable manifest, the newest first.
func (h *history) unlisted() (bases []*base) {
	for i, r := range h.runs {
		for _, b := range r.bases {
			if b.manifest == nil && b.through <= h.limits[i] {
				bases = append(bases, b)
			}
		}
	}
	slices.SortFunc(bases, func(a, b *base) int { return cmp.Compare(b.through, a.through) })
	return bases
}

// withoutManifest returns the newest base if it has lost its manifest and the copy, or nil. An older
// one may be expiring.
func (h *history) withoutManifest() *base {
	for _, b := range h.unlisted() {
		if !b.interrupted() && !slices.ContainsFunc(h.bases, b.supersededBy) {
			return b
		}
	}
	return nil
}

// allParts returns the segments below the prefix of b, by name.
func (b *base) allParts() (segments []segment) {
	for name, o := range b.objects {
		if strings.HasSuffix(name, segmentSuffix) {
			segments = append(segments, segment{Object: o})
		}
	}
	slices.SortFunc(segments, func(a, b segment) int { return cmp.Compare(a.Key, b.Key) })
	return segments
}

// salvage returns a base that has all its parts but no manifest, with one that is rebuilt from them, or
// nil if there is none from which want can be restored.
func (a *Archive) salvage(ctx context.Context, h *history, want storage.TID) (*base, error) {
	for _, b := range h.unlisted() {
		parts := b.storedParts()
		if len(parts) == 0 && (want == h.head.last || want.Time().After(b.lastWrite())) { // old names do not show a pack during the base
			for i, s := range b.allParts() {
				if !strings.HasPrefix(path.Base(s.Key), fmt.Sprintf("%06d-", i)) || strings.Count(path.Base(s.Key), "-") != 1 {
					break
				}
				parts = append(parts, piece{segment: s})
			}
		} else if len(parts) == 0 || parts[len(parts)-1].through != b.through {
			continue
		}
		d := draft{manifest: manifest{Through: hexTID(b.through)}}
		_, err := a.readAhead(ctx, parts, false, func(p piece, c *contents) bool {
			d.addPart(path.Base(p.segment.Key), c)
			return true
		})
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		if d.after() == b.through && max(d.First, d.Horizon).tid() <= want {
			rebuilt := *b
			rebuilt.manifest = &d.manifest
			return &rebuilt, nil
		}
	}
	return nil, nil
}
