package dangling

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"unique"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// maxReferences keeps the memory of a search below a gigabyte.
const maxReferences = 4 << 20

// History is a log up to a transaction. The zero value is empty. Log must be comparable.
type History struct {
	Log storage.Storage
	End storage.TID
}

// link leads from an object to one in another database.
type link struct {
	from, to storage.OID
	database string
}

// reference is a link in a part of a history.
type reference struct {
	link
	class       string      // of its object, or ""
	first, last storage.TID // the revisions that have it
	isCurrent   bool        // no later revision has dropped it
}

// object is the result of a lookup.
type object struct {
	exists bool
	class  unique.Handle[string]
}

func objectOf(record []byte) object {
	return object{len(record) > 0, unique.Make(pickleref.ClassName(record))}
}

// fits reports whether r may mean o.
func (o object) fits(r *reference) bool {
	return o.exists && (r.class == "" || o.class.Value() == "" || o.class.Value() == r.class)
}

// linksIn returns the links in the record of an object. An encrypted or damaged record shows none.
func linksIn(scanner *pickleref.Scanner, from storage.OID, record []byte) (all []link) {
	if _, err := scanner.References(nil, record); err != nil {
		return nil
	}
	for i, to := range scanner.Foreign() {
		all = append(all, link{from, to, scanner.ForeignDatabase(i)})
	}
	return all
}

func (h History) isArchived() bool {
	_, ok := h.Log.(*location.Archived)
	return ok
}

func (h History) isPackedAfter(ctx context.Context, tid storage.TID) bool {
	_, packed, err := examine.FirstFrom(ctx, h.Log, tid+1, h.End)
	return packed || err != nil
}

// lastShared returns the last transaction of h that other has too, or 0. It bisects, because other may be an archive.
func (h History) lastShared(ctx context.Context, other History) storage.TID {
	low, high := storage.TID(0), min(h.End, other.End)
	for probe := high; low < high; probe = high - (high-low)/2 {
		tid, _, _ := examine.FirstFrom(ctx, h.Log, probe, high) // an error makes the result earlier, so that more is read
		if tid != 0 && examine.MayHaveHad(ctx, other.Log, tid, other.End) {
			low = tid
		} else {
			high = probe - 1
		}
	}
	return low
}

// eachRecord visits the records of the transactions that follow after.
func (h History) eachRecord(ctx context.Context, after storage.TID, visit func(storage.TID, storage.Record) error) error {
	if after >= h.End {
		return nil
	}
	ctx, cancel := deadline.WithTimeout(loadhint.IgnoreBlobs(ctx), examine.ArchiveTimeout)
	defer cancel()
	for txn, err := range h.Log.Iterate(ctx, after+1, h.End) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err == nil {
				err = visit(txn.TID, rec)
			}
			if err != nil {
				return err
			}
			deadline.Report(ctx)
		}
	}
	return nil
}

// references returns those in the transactions that follow after, by the name of the database that they lead to,
// in the order of their first revisions.
func (h History) references(ctx context.Context, after storage.TID) (map[string][]*reference, error) {
	var scanner pickleref.Scanner
	byName, byLink := make(map[string][]*reference), make(map[link]*reference)
	serials := make(map[storage.OID]storage.TID) // of the objects that have had a link
	err := h.eachRecord(ctx, after, func(tid storage.TID, rec storage.Record) error {
		links := linksIn(&scanner, rec.OID, rec.Data)
		if len(links) > 0 || serials[rec.OID] != 0 {
			serials[rec.OID] = tid
		}
		for i, l := range links {
			if byLink[l] == nil {
				byLink[l] = &reference{link: l, class: unique.Make(scanner.ForeignClass(i)).Value(), first: tid}
				byName[l.database] = append(byName[l.database], byLink[l])
			}
			byLink[l].last = tid
		}
		if len(byLink) > maxReferences {
			return fmt.Errorf("it has more than %d recent references into other databases", maxReferences)
		}
		return nil
	})
	for _, r := range byLink {
		r.isCurrent = r.last == serials[r.from]
	}
	return byName, err
}

// load returns the record that an object had at a transaction, or nil.
func (h History) load(ctx context.Context, oid storage.OID, at storage.TID) ([]byte, error) {
	if h.Log == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	rev, err := h.Log.LoadBefore(ctx, oid, at+1)
	if errtype.Is[*storage.NotFoundError](err) {
		return nil, nil
	}
	return rev.Data, err
}

// refers reports whether h is shown to have had l at a transaction.
func (h History) refers(ctx context.Context, l link, at storage.TID) bool {
	record, err := h.load(ctx, l.from, at)
	return err == nil && slices.Contains(linksIn(new(pickleref.Scanner), l.from, record), l)
}

// objects looks up the object of each reference.
func (h History) objects(ctx context.Context, refs []*reference) (map[storage.OID]object, error) {
	found := make(map[storage.OID]object)
	for _, r := range refs {
		found[r.to] = object{}
	}
	if h.isArchived() {
		return found, h.findInArchive(ctx, found)
	}
	for oid := range found {
		record, err := h.load(ctx, oid, h.End)
		if err != nil {
			return nil, err
		}
		found[oid] = objectOf(record)
	}
	return found, nil
}

// findInArchive sets the values of found. An archive has no index, so it is read in full unless its last minutes
// have all the objects.
func (h History) findInArchive(ctx context.Context, found map[storage.OID]object) error {
	unknown := maps.Clone(found)
	for _, after := range []storage.TID{storage.TIDFromTime(h.End.Time().Add(-maxSkew)), 0} {
		if len(unknown) == 0 {
			break
		}
		err := h.eachRecord(ctx, after, func(_ storage.TID, rec storage.Record) error {
			if _, isWanted := found[rec.OID]; isWanted {
				found[rec.OID] = objectOf(rec.Data)
				delete(unknown, rec.OID)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
