package histories_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
)

// The oracle of TestPropertyDatabases never forgets a revision, and knows the true target of each
// reference. It reads neither a log nor a pickle.

// dbObject identifies an object on a server.
type dbObject struct {
	db  int
	oid raidstorage.OID
}

func (o dbObject) String() string { return fmt.Sprintf("%c%d", 'A'+o.db, o.oid) }

// dbRef is a reference as the client means it.
type dbRef struct {
	to   dbObject
	weak bool
}

func (r dbRef) String() string {
	if r.weak {
		return "~" + r.to.String()
	}
	return r.to.String()
}

// dbRevision is a state of an object. Its data is empty if the object does not exist.
type dbRevision struct {
	tid  raidstorage.TID
	data string
	refs []dbRef
}

// dbOracle is the complete history of all databases.
type dbOracle struct {
	keepsAll  []bool     // by database; any object of such a one may be in use elsewhere
	objects   []dbObject // in the order of their creation
	revisions map[dbObject][]dbRevision
}

func (o *dbOracle) add(object dbObject, tid raidstorage.TID, rev dbRevision) {
	if rev.tid = tid; o.revisions[object] == nil {
		o.objects = append(o.objects, object)
	}
	o.revisions[object] = append(o.revisions[object], rev)
}

// since returns the revision as of a time, if there is one, and all later ones.
func (o *dbOracle) since(object dbObject, at raidstorage.TID) []dbRevision {
	revs := o.revisions[object]
	for len(revs) > 1 && revs[1].tid <= at {
		revs = revs[1:]
	}
	return revs
}

// at returns the revision as of a time.
func (o *dbOracle) at(object dbObject, at raidstorage.TID) dbRevision {
	if revs := o.since(object, at); len(revs) > 0 && revs[0].tid <= at {
		return revs[0]
	}
	return dbRevision{}
}

// reachable returns the objects that a client can reach if it can return each database, independently of
// the others, to any time since its floor. With anyName, a reference into another database leads to its
// oid in all others.
func (o *dbOracle) reachable(floors []raidstorage.TID, anyName bool) (found []dbObject) {
	seen := map[dbObject]bool{}
	var visit func(dbObject)
	visit = func(object dbObject) {
		revs := o.since(object, floors[object.db])
		if seen[object] || !slices.ContainsFunc(revs, func(r dbRevision) bool { return r.data != "" }) {
			return
		}
		seen[object], found = true, append(found, object)
		for _, rev := range revs {
			for _, ref := range rev.refs {
				for db := range floors {
					namesake := anyName && ref.to.db != object.db && db != object.db
					if !ref.weak && (db == ref.to.db || namesake) {
						visit(dbObject{db, ref.to.oid})
					}
				}
			}
		}
	}
	for _, object := range o.objects {
		if object.oid == 0 || o.keepsAll[object.db] {
			visit(object)
		}
	}
	return found
}

// live is like reachable for the current state.
func (o *dbOracle) live(anyName bool) []dbObject {
	return o.reachable(slices.Repeat([]raidstorage.TID{raidstorage.MaxTID}, len(o.keepsAll)), anyName)
}

// dbPickle returns the record that ZODB writes to database db, if the client has these names for the
// databases.
func dbPickle(text string, db int, names []string, refs []dbRef) string {
	const class = "cpersistent.mapping\nPersistentMapping\n"
	unicode := func(s string) string { return "X" + string([]byte{byte(len(s)), byte(len(s) >> 8), 0, 0}) + s }
	var b strings.Builder
	b.WriteString("\x80\x03" + class + ".\x80\x03](" + unicode(text)) // the state is a list
	for i, ref := range refs {
		raw := ref.to.oid.Bytes()
		oid, name := "C\x08"+string(raw[:]), unicode(names[ref.to.db])
		switch local := ref.to.db == db; {
		case local && ref.weak: // ['w', (oid,)]
			b.WriteString("](" + unicode("w") + oid + "\x85e")
		case local: // (oid, class)
			b.WriteString(oid + class + "\x86")
		case ref.weak: // ['w', (oid, database)]
			b.WriteString("](" + unicode("w") + oid + name + "\x86e")
		case i%2 == 0: // ['m', (database, oid, class)]
			b.WriteString("](" + unicode("m") + name + oid + class + "\x87e")
		default: // ['n', (database, oid)]
			b.WriteString("](" + unicode("n") + name + oid + "\x86e")
		}
		b.WriteString("Q") // BINPERSID
	}
	return b.String() + "e."
}
