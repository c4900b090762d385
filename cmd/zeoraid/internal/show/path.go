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

// ParsePath parses names that are separated by slashes. The first may be an oid, which begins with a digit.
func ParsePath(text string) (Path, error) {
	p := Path{names: strings.FieldsFunc(text, func(r rune) bool { return r == '/' })}
	if text == "" || text[0] < '0' || text[0] > '9' {
		return p, nil
	}
	digits, prefixed := strings.CutPrefix(p.names[0], "0x")
	oid, err := storage.ParseOID(digits)
	switch {
	case err == nil:
		return Path{oid, p.names[1:]}, nil
	case prefixed:
		return p, errors.New("expected an oid of at most 16 hex digits, such as 0x1a2b")
	}
	return p, nil
}

// errMissing is in the error for a path that leads nowhere.
var errMissing = errors.New("does not exist")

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
	at storage.TID
}

// resolve returns the end of path. trail has the rest of the path from each object on the way.
func (r resolver) resolve(ctx context.Context, path Path) (at place, trail []Path, err error) {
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

func (r resolver) open(ctx context.Context, oid storage.OID) (place, error) {
	rev, err := r.load(ctx, oid, r.at+1)
	if err != nil {
		return place{}, err
	}
	if rev.Data == nil {
		return place{}, fmt.Errorf("object %v %w at transaction %v", oid, errMissing, r.at)
	}
	o, err := r.decode(rev.Data)
	if err != nil {
		return place{}, &recordError{oid, rev.Serial, err}
	}
	return place{oid, rev, o, o}, nil
}

// step follows name, or else its longest part before a dot, because "zeoraid usage" joins nested keys with
// dots. It returns the rest of the name.
func (r resolver) step(ctx context.Context, from place, name string) (_ place, rest string, _ error) {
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
	hint := "for something that was deleted or moved, add -before TIME"
	class := from.object.Class
	if class.Name == "MountedObject" {
		hint = "this is a mount point: use the mounted database as SOURCE, with the same path"
	}
	return place{}, "", location.Refuse(hint, "the attribute or key %q %w in object %v (%s.%s)", name, errMissing, from.oid, class.Module, class.Name)
}

// traverse is like lookup, but also takes the steps that Zope's URLs leave out: from the root object to the
// application, and from a folder to the tree of its items.
func (r resolver) traverse(ctx context.Context, from place, name string) (place, bool, error) {
	to, found, err := r.lookup(ctx, from, name)
	steps := []string{"_tree"}
	if from.oid == 0 {
		steps = []string{"Application", "_tree"}
	}
	for _, implied := range steps {
		if found || err != nil {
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
func (r resolver) lookup(ctx context.Context, from place, name string) (to place, found bool, err error) {
	to = from
	if _, large := firstBucket(from.object); large && from.isObject() {
		if to, found, err = r.findBucket(ctx, from.oid, name); !found || err != nil {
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

// findBucket returns the bucket of a tree that has the key name.
func (r resolver) findBucket(ctx context.Context, tree storage.OID, name string) (bucket place, found bool, err error) {
	source := &loadTracker{Forwarder: storage.Forwarder{Inner: r.Source}}
	err = storage.ViewAt(ctx, source, r.at, func(tx *storage.Tx) error {
		t, err := zodb.OpenTree(tx, tree)
		if err != nil {
			return err
		}
		var failures []error
		keys := keysNamed(name)
		for _, key := range keys {
			if _, found, err = t.Get(key); found {
				return nil
			} else if err != nil {
				failures = append(failures, err)
			}
		}
		if len(failures) < len(keys) { // a tree accepts only some types of key
			return nil
		}
		return failures[0]
	})
	if found && err == nil {
		bucket, err = r.open(ctx, source.last)
	}
	return bucket, found, err
}

// loadTracker remembers the last object that was loaded. A search of a tree ends with the bucket.
type loadTracker struct {
	storage.Forwarder
	last storage.OID
}

func (t *loadTracker) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	t.last = oid
	return t.Inner.LoadBefore(ctx, oid, before)
}
