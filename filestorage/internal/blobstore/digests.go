package blobstore

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// This file describes the blobs for a comparison with another backend, after a restore has replaced the files of one.

// A page of digests fits into a message between hosts, and ends once pageBytes have been read for it.
const pageBlobs, pageBytes = 4096, 64 << 20

// Digests returns the page that follows after, without the blobs that are later than through. It reads only the files
// that lack sums, or would after AcceptReplaced: one that fails them is found by its next reader. s may be nil.
func (s *Store) Digests(ctx context.Context, after sumkeeper.BlobDigest, through storage.TID) (*sumkeeper.BlobPage, error) {
	page := new(sumkeeper.BlobPage)
	if s == nil {
		return page, nil
	}
	levels := 8
	if s.dir.isLawn() {
		levels = 1
	}
	var bytes int64
	_, err := s.dir.walkInOrder(s.dir.path, 0, levels, storage.OID(after.OID), func(name Name) (more bool, _ error) {
		storage.StillOpening(ctx)
		b := sumkeeper.BlobDigest{OID: uint64(name.OID), TID: uint64(name.TID)}
		if name.TID > through || b.Compare(after) <= 0 {
			return true, ctx.Err()
		}
		sum := s.dir.table.get(name)
		b.Unsummed = sum == nil || sum.is(unconfirmed) && s.wasReplaced(name, sum.size)
		if b.Unsummed {
			c, err := s.readCandidate(ctx, name, true)
			if err != nil {
				return false, err
			}
			sum = nil
			if c != nil { // otherwise it is unreadable
				sum, bytes = &c.have, bytes+c.have.size
			}
		}
		if sum != nil {
			b.Sum = sum.listed()
		}
		page.Blobs = append(page.Blobs, b)
		return len(page.Blobs) < pageBlobs && bytes < pageBytes, ctx.Err()
	})
	if err == nil && !s.dir.isPresent() { // or an unmounted disk would have no blob that differs
		err = &os.PathError{Op: "open", Path: s.dir.path, Err: os.ErrNotExist}
	}
	if err != nil {
		return nil, s.opts.IOError("list blobs", err)
	}
	return page, nil
}

// listed returns sumkeeper.BlobDigest.Sum.
func (m *sums) listed() uint64 {
	hash := sha256.Sum256(fmt.Append(nil, m.size, m.crcs))
	return binary.BigEndian.Uint64(hash[:])
}

// walkInOrder is like walk, but follows [Compare], and begins with the object from. It skips an object whose directory
// cannot be read.
func (d *directory) walkInOrder(dir string, oid storage.OID, levels int, from storage.OID, visit func(Name) (bool, error)) (more bool, _ error) {
	entries, err := os.ReadDir(dir)
	if isMissing(err) || levels == 0 && osfile.IsFaultOfFile(err) {
		return true, nil
	}
	// The names are hexadecimal, and already sorted as text.
	slices.SortStableFunc(entries, func(a, b os.DirEntry) int { return cmp.Compare(len(a.Name()), len(b.Name())) })
	for more = true; len(entries) > 0 && more && err == nil; entries = entries[1:] {
		e := entries[0]
		if levels == 0 {
			if tid, ok := parseBlobFile(e.Name()); ok {
				more, err = visit(Name{oid, tid})
			}
			continue
		}
		part, isNumber := parseShortHex(e.Name())
		prefix, fitsLayout := oid<<8|storage.OID(part), d.isLawn() || part <= 0xff
		if isNumber && fitsLayout && prefix >= from>>(8*(levels-1)) && isDirOrDirLink(dir, e) {
			more, err = d.walkInOrder(filepath.Join(dir, e.Name()), prefix, levels-1, from, visit)
		}
	}
	return more, err
}

// wasReplaced reports whether a blob that is not known to be damaged has another size, which a decaying disk does not cause.
func (s *Store) wasReplaced(name Name, size int64) bool {
	info, err := os.Stat(s.dir.file(name.OID, name.TID))
	return err == nil && info.Size() != size && s.dir.table.get(name.lost()) == nil
}

// AcceptReplaced durably drops the unconfirmed sums of the blobs that were replaced, because an operator has chosen these
// files. s may be nil.
func (s *Store) AcceptReplaced(ctx context.Context) error {
	if s == nil {
		return nil
	}
	t := s.dir.table
	err := t.sweep(func() error { storage.StillOpening(ctx); return ctx.Err() }, func(entry *slot) {
		if entry.flags()&unconfirmed != 0 && entry.isIntact() && s.wasReplaced(entry.name(), entry.size()) {
			*entry = slot{}
			t.reduced.Store(true)
		}
	})
	return cmp.Or(err, t.sync())
}
