package show

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Path leads from an object through attributes and keys. The zero value is the root object.
type Path struct {
	start storage.OID
	names []string
}

func (p Path) equal(q Path) bool { return p.start == q.start && slices.Equal(p.names, q.names) }

// ParsePath parses names that are separated by slashes. The first is an oid if it has 0x or 16 hex digits.
// The path of a blob's file means its object.
func ParsePath(text string) (Path, error) {
	if oid, isBlob, err := blobdir.ParseFile(text); isBlob {
		return Path{start: oid}, err
	}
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

// resolver follows one path in the state after a transaction.
type resolver struct {
	*Printer
	reader *objpath.Reader
	at     storage.TID

	newest  storage.TID // the last transaction that wrote one of the records read so far
	last    storage.OID // the object that was opened last
	lastErr error       // why that has failed
	left    int         // the names that have not been followed
	trail   []Path      // the rest of the path from each object on the way
}

func (r *resolver) opener(ctx context.Context) objpath.Opener {
	return func(oid storage.OID) (*objpath.Record, error) {
		record, err := r.reader.Open(ctx, oid, r.at, objpath.AnySize)
		if bad, ok := errors.AsType[*objpath.RecordError](err); ok {
			r.newest = max(r.newest, bad.TID)
		} else if answer.IsNotFound(err) {
			err = fmt.Errorf("object %v %w at transaction %v", oid, errMissing, r.at)
		} else if err == nil {
			r.newest = max(r.newest, record.Serial)
		}
		r.last, r.lastErr = oid, err
		return record, err
	}
}

// resolve returns the end of path.
func (r *resolver) resolve(ctx context.Context, path Path) (objpath.Place, error) {
	open := r.opener(ctx)
	at, err := open.Start(path.start)
	r.trail, r.left = []Path{path}, len(path.names)
	for i := 0; err == nil && i < len(path.names); i++ {
		r.left = len(path.names) - i
		next, found, failure := open.Follow(at, path.names[i])
		switch {
		case failure != nil && r.lastErr == nil: // a malformed tree
			failure = &objpath.RecordError{OID: r.last, Cause: failure}
		case failure == nil && !found:
			failure = r.explainMissing(at, path.names[i])
		case next.IsObject():
			r.trail = append(r.trail, Path{next.OID, path.names[i+1:]})
		}
		at, err = next, failure
	}
	return at, err
}

func (r *resolver) explainMissing(from objpath.Place, name string) error {
	class := from.Object.Class
	where := fmt.Sprintf("object %v (%s.%s) of %s", from.OID, class.Module, class.Name, r.Source.Name())
	hint := "a shorter path shows the stored names; -history shows who has deleted or moved something since the last pack"
	switch ref, foreign := from.Value.(zodb.Ref); {
	case foreign:
		where = fmt.Sprintf("%s: the path leads to object %v in the database %q", r.Source.Name(), ref.OID, ref.Database)
		hint = "use that database as SOURCE, and start the path with " + present.OID(ref.OID.String())
	case !from.IsObject():
		where = "a value within " + where
		switch from.Value.(type) {
		case *zodb.List, zodb.Tuple:
			hint = "that value is a list or tuple: end the path there, or add a position, starting at 0"
		}
	case class.Name == "MountedObject":
		hint = "this is a mount point: use the mounted database as SOURCE, with the same path"
	case from.OID == 0:
		hint = "check SOURCE and -storage; an oid needs the prefix 0x; without a path, the command shows the root object"
	}
	return location.Refuse(hint, "the attribute or key %q %w in %s", name, errMissing, where)
}
