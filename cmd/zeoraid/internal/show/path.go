package show

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Path leads from an object through attributes and keys. The zero value is the root object.
type Path struct {
	start storage.OID
	names []string
}

// ParsePath parses names that are separated by slashes. The first is an oid if it has 0x or 16 hex digits.
func ParsePath(text string) (Path, error) {
	p := Path{names: strings.FieldsFunc(text, func(r rune) bool { return r == '/' })}
	first, _, _ := strings.Cut(text, "/")
	digits, prefixed := strings.CutPrefix(first, "0x")
	oid, err := storage.ParseOID(digits)
	switch {
	case err == nil && (prefixed || len(digits) == 16):
		return Path{oid, p.names[1:]}, nil
	case prefixed:
		return p, errors.New("expected an oid of at most 16 hex digits, such as 0x1a2b")
	}
	return p, nil
}

// errMissing is in the error for a path that leads nowhere.
var errMissing = errors.New("was not found")

// place is an object, or a value within its record.
type place struct {
	oid    storage.OID
	rev    storage.Revision
	object *zodb.Object
	value  any
}

func (p place) isObject() bool { return p.value == any(p.object) }

// resolver follows paths in the state after a transaction.
type resolver struct {
	*Printer
	at     storage.TID
	newest storage.TID // the last transaction that wrote one of the records read so far
}

func (p *Printer) resolverAt(at storage.TID) *resolver { return &resolver{Printer: p, at: at} }

// resolve returns the end of path. trail has the rest of the path from each object on the way.
func (r *resolver) resolve(ctx context.Context, path Path) (at place, trail []Path, err error) {
	at, err = r.open(ctx, path.start)
	for names := path.names; err == nil && len(names) > 0; {
		if at.isObject() {
			trail = append(trail, Path{at.oid, names})
		}
		var rest string
		at, rest, err = r.step(ctx, at, names[0])
		if names = names[1:]; rest != "" {
			names = append([]string{rest}, names...)
		}
	}
	return at, trail, err
}

func (r *resolver) open(ctx context.Context, oid storage.OID) (place, error) {
	rev, err := r.load(ctx, oid, r.at+1)
	if err != nil {
		return place{}, err
	}
	if rev.Data == nil {
		return place{}, fmt.Errorf("object %v %w at transaction %v", oid, errMissing, r.at)
	}
	r.newest = max(r.newest, rev.Serial)
	o, err := r.decode(rev.Data)
	if err != nil {
		return place{}, &recordError{oid, rev.Serial, err}
	}
	return place{oid, rev, o, o}, nil
}

// step follows name, or else its longest part before a dot, because "zeoraid usage" joins nested keys with
// dots. It returns the rest of the name.
func (r *resolver) step(ctx context.Context, from place, name string) (_ place, rest string, _ error) {
	for end := len(name); end > 0; end = strings.LastIndexByte(name[:end], '.') {
		to, found, err := r.traverse(ctx, from, name[:end])
		if unescaped, _ := url.PathUnescape(name[:end]); !found && err == nil && unescaped != "" && unescaped != name[:end] {
			to, found, err = r.traverse(ctx, from, unescaped)
		}
		// Nested keys are in one record. A missing "logo.png" does not mean a part of the object "logo".
		if err != nil || found && (end == len(name) || !to.isObject()) {
			return to, strings.TrimPrefix(name[end:], "."), err
		}
	}
	return place{}, "", r.explainMissing(from, name)
}

func (r *resolver) explainMissing(from place, name string) error {
	class := from.object.Class
	where := fmt.Sprintf("object %v (%s.%s) of %s", from.oid, class.Module, class.Name, r.Source.Name())
	hint := `a shorter path shows the stored names; for something that was deleted or moved, add -before with its transaction, ` +
		`which "zeoraid log" and its -unlinked find`
	switch _, keyed := entries(from.object); {
	case !from.isObject():
		where = "a value within " + where
	case class.Name == "MountedObject":
		hint = "this is a mount point: use the mounted database as SOURCE, with the same path"
	case !keyed && !strings.HasPrefix(class.Module, "BTrees."):
		hint = "its state has no names, as in a subclass of a BTree, so the item may still be there: show the object, and follow its references"
	case from.oid == 0:
		hint = "check SOURCE and -storage; an oid needs the prefix 0x; without a path, the command shows the root object"
	}
	return location.Refuse(hint, "the attribute or key %q %w in %s", name, errMissing, where)
}

// traverse is like lookup, but also takes the steps that Zope's URLs leave out: from the root object to the
// application, and from a folder to the tree of its items.
func (r *resolver) traverse(ctx context.Context, from place, name string) (place, bool, error) {
	to, found, err := r.lookup(ctx, from, name)
	steps := []string{"_tree"}
	if from.oid == 0 {
		steps = []string{"Application", "_tree"}
	}
	for _, implied := range steps {
		if _, isTree := firstBucket(from.object); found || err != nil || isTree {
			break
		}
		inner, exists, failure := r.lookup(ctx, from, implied)
		if err = failure; exists && err == nil {
			from = inner
			to, found, err = r.lookup(ctx, from, name)
		}
	}
	return to, found, err
}

// lookup returns the attribute or item of from that has a name. If that is a reference, it opens the object.
func (r *resolver) lookup(ctx context.Context, from place, name string) (to place, found bool, err error) {
	to = from
	if _, large := firstBucket(from.object); large && from.isObject() {
		if to, found, err = r.findBucket(ctx, from, name); !found || err != nil {
			return to, false, err
		}
	}
	to.value, found = child(to.value, name)
	ref, isRef := to.value.(zodb.Ref)
	switch {
	case !isRef:
		return to, found, nil
	case ref.Database != "":
		return to, false, location.Refuse("use that database as SOURCE, and start the path with "+present.OID(ref.OID.String()),
			"%q refers to object %v in the database %q", name, ref.OID, ref.Database)
	}
	to, err = r.open(ctx, ref.OID)
	return to, true, err
}
