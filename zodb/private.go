package zodb

import (
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// privateAPI is the result of opening.Private[*Decoder].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Decode decodes a record of at most maxBytes after decompression, within the limits of [Load]. It also
// estimates the memory of the result.
func (privateAPI) Decode(d *Decoder, record []byte, maxBytes int) (_ *Object, memory int, _ error) {
	limits := memoryBounds()
	limits.Bytes = min(limits.Bytes, maxBytes)
	o, err := d.decode(record, limits)
	return o, int(d.machine.built()), err
}

// AppendJSON is like the function [AppendJSON], but fails with tooLong if it would append more than limit bytes.
func (privateAPI) AppendJSON(dst []byte, v any, limit int, tooLong error) ([]byte, error) {
	dst, err := appendJSON(dst, v, limit)
	if err != nil && errtype.Is[tooLongError](err) {
		err = tooLong
	}
	return dst, err
}

// Step follows one name of a path for [Lookup]. from and to are an [*Object], or a value within one. via has
// the objects on the way, up to the one that holds from, and Step extends it. The errors of open are not wrapped.
func (privateAPI) Step(open opener, from any, via []storage.OID, name string) (to any, _ []storage.OID, found bool, _ error) {
	at, found, err := open.step(place{from, via}, name)
	return at.value, at.via, found, err
}

// Entries returns the attributes or items of o; see [Object.entries].
func (privateAPI) Entries(o *Object) (pairs []Pair, firstBucket any, keyed bool) { return o.entries() }

// NewComparer returns a comparer for the values of two records.
func (privateAPI) NewComparer() *comparer { return newComparer() }
