package objpath

import (
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Place is an object, or a value within its record.
type Place struct {
	*Record
	Value any           // a zodb.Ref belongs to another database
	Via   []storage.OID // the objects from the start of the path to Record
}

// IsObject reports whether p is a whole object.
func (p Place) IsObject() bool { return p.Record != nil && p.Value == any(p.Object) }

// Opener reads the objects of one state. Its errors are those of [Reader.Open].
type Opener func(storage.OID) (*Record, error)

// Start returns the place of an object.
func (open Opener) Start(oid storage.OID) (Place, error) {
	r, err := open(oid)
	if err != nil {
		return Place{}, err
	}
	return Place{r, r.Object, []storage.OID{oid}}, nil
}

// Follow follows names as [zodb.Lookup] does, and reports whether they lead somewhere.
func (open Opener) Follow(at Place, names ...string) (_ Place, found bool, err error) {
	last := at.Record
	object := func(oid storage.OID) (_ *zodb.Object, err error) {
		if last, err = open(oid); err != nil {
			return nil, err
		}
		return last.Object, nil
	}
	for _, name := range names {
		if at.Value, at.Via, found, err = opening.Private[*zodb.Decoder]().Step(object, at.Value, at.Via, name); !found || err != nil {
			return Place{}, false, err
		}
	}
	switch holder := at.Via[len(at.Via)-1]; holder {
	case at.OID:
	case last.OID:
		at.Record = last
	default:
		at.Record, err = open(holder)
	}
	return at, err == nil, err
}
