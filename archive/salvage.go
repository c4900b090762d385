package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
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
			d.addPart(p.segment.Object, c)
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

// inferHeader replaces a header that is lost together with its copy, or returns cause if the store has no
// part of a base. An encrypted archive can then only be read, because its recipients and its hash key are lost.
func (a *Archive) inferHeader(ctx context.Context, h *header, cause error) error {
	objects, err := a.list(ctx, "base/")
	if err != nil {
		return err
	}
	for _, o := range objects {
		if !strings.HasSuffix(o.Key, segmentSuffix) {
			continue
		}
		body, err := a.download(ctx, o.Key)
		if err != nil {
			return err
		}
		var magic [4]byte
		_, _ = io.ReadFull(body, magic[:]) // a failure of the store is in body.Err
		body.Close()
		*h = header{Format: formatName, Version: formatVersion, Created: time.Now().UTC(), Encryption: "age"}
		a.header.damage = damaged(headerKey, "it is missing or corrupt")
		switch {
		case body.Err != nil:
			return body.explain(nil)
		case string(magic[:]) == "age-":
			return a.checkKey(ctx, o.Key)
		case string(magic[:]) == "\x28\xb5\x2f\xfd": // zstd
			h.Encryption = "none"
			a.header.data, err = encodeJSON(h)
			return err
		}
	}
	return cause
}

// checkKey fails if a key was given that does not decrypt an object.
func (a *Archive) checkKey(ctx context.Context, key string) error {
	body, err := a.download(ctx, key)
	if err != nil {
		return err
	}
	defer body.Close()
	if _, err := a.keys.decrypt(body); errtype.Is[*age.NoIdentityMatchError](err) {
		return errWrongKey()
	}
	return nil
}
