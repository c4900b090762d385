package objgraph

import (
	"context"
	"encoding/binary"
	"errors"
	"iter"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// LinksLimit is the most objects for which a server builds [Links].
const LinksLimit = 100_000_000

// Links holds only the references of objects, for one search for those that dangle. It needs about
// 6.5 bytes per object, and 1 to 3 per reference of an object that has more than a few. It is not
// safe for concurrent use.
type Links struct {
	// index holds the link flags and a payload instead of a position. The references of an object are
	// a list of varints, each the difference from the previous oid. The payload is that list with its
	// length if it is short enough, and otherwise its position in lists.
	index *oidindex.Index
	// lists holds each list after its length, in chunks, so that growing copies nothing.
	lists       [][]byte
	size, stale int // the bytes of all lists, and of those that were replaced
	foreign     *foreignLinks

	scanner pickleref.Scanner
	refs    []storage.OID
	list    []byte
}

// The values in Links.index.
const (
	linkConfirmed = 1 << iota
	linkReached
	linkKindShift = iota
	linkKindMask  = 7 << linkKindShift
	linkShift     = linkKindShift + 3

	linkInline     = 1 << linkKindShift
	linkListed     = 2 << linkKindShift
	linkUnreadable = 3 << linkKindShift
	linkAbsent     = 4 << linkKindShift // known not to exist
	linkUnknown    = 5 << linkKindShift // must be loaded

	inlineLengthBits = 3
	maxInline        = 5
	chunkBits        = 18
)

// NewLinks returns links without objects.
func NewLinks() *Links { return &Links{index: oidindex.New()} }

// Len returns the number of objects that were ever set.
func (l *Links) Len() int { return l.index.Len() }

// Has reports whether oid was ever set.
func (l *Links) Has(oid storage.OID) bool { return l.index.Get(oid) != 0 }

// Set replaces the references of oid with those of data, which it does not retain. The search uses
// them only after [Links.Confirm], and loads the object otherwise. Nil data only forgets the object.
func (l *Links) Set(oid storage.OID, data []byte) {
	l.replace(oid, l.encode(oid, data))
}

// SetReferences is like [Links.Set] for a caller that has found, and perhaps filtered, the references.
func (l *Links) SetReferences(oid storage.OID, refs []storage.OID) { l.replace(oid, l.link(oid, refs)) }

// ReferencesOf appends the references of oid to refs.
func (l *Links) ReferencesOf(refs []storage.OID, oid storage.OID) []storage.OID {
	return l.references(refs, oid, l.index.Get(oid))
}

// Objects yields the objects that were ever set. No object may be set meanwhile.
func (l *Links) Objects() iter.Seq[storage.OID] {
	return func(yield func(storage.OID) bool) {
		l.index.Sort()
		for e := range l.index.From(0) {
			if !yield(e.OID) {
				return
			}
		}
	}
}

func (l *Links) replace(oid storage.OID, link int64) {
	if old := l.index.Get(oid); old&linkKindMask == linkListed {
		l.stale += len(l.listAt(old))
	}
	l.index.Set(oid, link)
	if l.stale > l.size/4+l.Len() { // enough to pay for a pass over the objects
		l.compact()
	}
}

// Confirm states that the last call of Set for oid had its current record.
func (l *Links) Confirm(oid storage.OID) {
	if link := l.index.Get(oid); link != 0 && link != linkUnknown {
		l.index.Set(oid, link|linkConfirmed)
	}
}

func (l *Links) encode(oid storage.OID, data []byte) int64 {
	if data == nil {
		l.foreign.set(oid, nil)
		return linkUnknown
	}
	var err error
	l.refs, err = l.scanner.References(l.refs[:0], data)
	if err != nil { // the references before the damage cannot be trusted either
		l.foreign.set(oid, nil)
		return linkUnreadable
	}
	l.foreign.set(oid, &l.scanner)
	return l.link(oid, l.refs)
}

// link stores the references of oid, and returns the link to them.
func (l *Links) link(oid storage.OID, refs []storage.OID) int64 {
	l.list = l.list[:0]
	for _, to := range refs {
		l.list, oid = binary.AppendVarint(l.list, int64(to-oid)), to
	}
	if len(l.list) > maxInline {
		return l.store(l.list)
	}
	var short [8]byte
	copy(short[:], l.list)
	return linkInline | (int64(binary.LittleEndian.Uint64(short[:]))<<inlineLengthBits|int64(len(l.list)))<<linkShift
}

// store appends a list, and returns the link to it.
func (l *Links) store(list []byte) int64 {
	last, need := len(l.lists)-1, binary.MaxVarintLen64+len(list)
	if last < 0 || len(l.lists[last])+need > 1<<chunkBits {
		l.lists, last = append(l.lists, make([]byte, 0, max(need, 1<<chunkBits))), last+1
	}
	at := int64(last)<<chunkBits | int64(len(l.lists[last]))
	l.lists[last], l.size = appendList(l.lists[last], list), l.size+len(list)
	return linkListed | at<<linkShift
}

func (l *Links) listAt(link int64) []byte {
	at := link >> linkShift
	b := l.lists[at>>chunkBits][at&(1<<chunkBits-1):]
	length, n := binary.Uvarint(b)
	return b[n:][:length]
}

// compact drops the replaced lists.
func (l *Links) compact() {
	old := Links{lists: l.lists}
	l.lists, l.size, l.stale = nil, 0, 0
	batch := make([]oidindex.Entry, 0, 1024) // the index must not change during an iteration
	for from, more := storage.OID(0), true; more; batch = batch[:0] {
		l.index.Sort()
		more = false
		for e := range l.index.From(from) {
			if more = len(batch) == cap(batch); more {
				from = e.OID
				break
			}
			if e.Pos&linkKindMask == linkListed {
				batch = append(batch, e)
			}
		}
		for _, e := range batch {
			l.index.Set(e.OID, l.store(old.listAt(e.Pos))|e.Pos&(linkConfirmed|linkReached))
		}
	}
}

// references appends the references of an object to refs, with duplicates.
func (l *Links) references(refs []storage.OID, oid storage.OID, link int64) []storage.OID {
	var short [8]byte
	var list []byte
	switch link & linkKindMask {
	case linkListed:
		list = l.listAt(link)
	case linkInline:
		binary.LittleEndian.PutUint64(short[:], uint64(link>>linkShift>>inlineLengthBits))
		list = short[:link>>linkShift&(1<<inlineLengthBits-1)]
	}
	for len(list) > 0 {
		delta, n := binary.Varint(list)
		list, oid = list[n:], oid+storage.OID(delta)
		refs = append(refs, oid)
	}
	return refs
}

// Search follows the references from the root object, breadth first. load supplies the objects that
// are not confirmed, and the classes of the listed ones. After an error, the result covers what the
// search has reached. Links can be searched only once.
func (l *Links) Search(ctx context.Context, load Loader) (found References, err error) {
	err = l.reach(ctx, []storage.OID{0}, load, func(from storage.OID, missing []storage.OID) {
		found.add(from, l.unreadable(from), missing, func() string { return classOf(ctx, from, load) })
	})
	return found, err
}

func (l *Links) reached(oid storage.OID) bool { return l.index.Get(oid)&linkReached != 0 }

func (l *Links) unreadable(oid storage.OID) bool {
	return l.index.Get(oid)&linkKindMask == linkUnreadable
}

// reach calls visit for each object that roots lead to, and that no earlier call has reached. missing is
// the objects that it refers to and that do not exist.
func (l *Links) reach(ctx context.Context, roots []storage.OID, load Loader, visit func(from storage.OID, missing []storage.OID)) error {
	var level, next []byte // the oids at one distance from the roots, encoded like a list
	var last storage.OID
	reach := func(oid storage.OID) (exists bool, err error) {
		link, err := l.resolve(ctx, oid, load)
		if exists = err == nil && link&linkKindMask != linkAbsent; exists && link&linkReached == 0 {
			l.index.Set(oid, link|linkReached)
			next, last = binary.AppendVarint(next, int64(oid-last)), oid
		}
		return exists, err
	}
	var refs, missing []storage.OID
	for _, root := range roots {
		if _, err := reach(root); err != nil {
			return err
		}
	}
	for len(next) > 0 {
		level, next, last = next, level[:0], 0
		for rest, from := level, storage.OID(0); len(rest) > 0; {
			if err := ctx.Err(); err != nil {
				return err
			}
			delta, n := binary.Varint(rest)
			rest, from = rest[n:], from+storage.OID(delta)
			link := l.index.Get(from)
			refs, missing = l.references(refs[:0], from, link), missing[:0]
			for _, to := range refs {
				if exists, err := reach(to); err != nil {
					return err
				} else if !exists {
					missing = append(missing, to)
				}
			}
			visit(from, missing)
		}
	}
	return nil
}

// resolve returns the link of oid, after loading the object if necessary.
func (l *Links) resolve(ctx context.Context, oid storage.OID, load Loader) (int64, error) {
	if link := l.index.Get(oid); link&linkConfirmed != 0 {
		return link, nil
	}
	data, err := load(ctx, oid)
	if _, missing := errors.AsType[*storage.NotFoundError](err); err != nil && !missing {
		return 0, err
	}
	link := int64(linkAbsent)
	if err == nil && data != nil {
		link = l.encode(oid, data)
	} else {
		l.foreign.set(oid, nil)
	}
	l.index.Set(oid, link|linkConfirmed)
	return link | linkConfirmed, nil
}

func classOf(ctx context.Context, oid storage.OID, load Loader) string {
	data, err := load(ctx, oid)
	if name := pickleref.ClassName(data); err == nil && name != "" {
		return name
	}
	return storage.PackClassUnknown
}
