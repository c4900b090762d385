package zodb

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Get reads and decodes an object with the default [Limits]. It returns a [*storage.NotFoundError]
// if the object does not exist. A record that cannot be decoded does not fail the transaction.
func Get(tx *storage.Tx, oid storage.OID) (*Object, error) {
	return new(Decoder).get(tx, oid)
}

// Load is like [Get] for the target of a reference. It refuses a reference to another database, whose
// oid would select an unrelated object in this one.
//
// Instead of [Limits], Load bounds only memory: 128 MiB for the decompressed record, about 256 MiB for its
// values, and 64 KiB for an integer. It therefore reads more records than Get, but a walk through a whole
// value must remember what it has visited, and limit its own depth.
func Load(tx *storage.Tx, ref Ref) (*Object, error) {
	if ref.Database != "" {
		return nil, fmt.Errorf("load object %v: it is in the database %.200q", ref.OID, ref.Database)
	}
	return (&Decoder{memoryOnly: true}).get(tx, ref.OID)
}

// Decode decodes a record. It returns an error if the record is malformed, encrypted or beyond the
// limits. The result does not refer to the memory of record.
func Decode(record []byte, l Limits) (*Object, error) {
	d := Decoder{Limits: l}
	return d.Decode(record)
}

// Decoder decodes many records faster than [Decode], because it reuses its working memory. The zero
// value is ready to use. It is not safe for concurrent use.
type Decoder struct {
	Limits Limits

	privateLink //lint:ignore U1000 "zeoraid show" uses it through opening.Private

	memoryOnly bool // memoryBounds replace Limits
	machine    machine
	budget     budget
	inflater   io.Reader
	inflated   bytes.Buffer
}

func (d *Decoder) get(tx *storage.Tx, oid storage.OID) (*Object, error) {
	record, err := tx.Get(oid)
	if err != nil {
		return nil, err
	}
	o, err := d.Decode(record)
	if err != nil {
		return nil, fmt.Errorf("decode object %v: %w", oid, err)
	}
	return o, nil
}

// Decode is like the function [Decode]. Its result stays valid after later calls.
func (d *Decoder) Decode(record []byte) (*Object, error) {
	if d.memoryOnly {
		return d.decode(record, memoryBounds())
	}
	return d.decode(record, d.Limits.bounds())
}

func (d *Decoder) decode(record []byte, limits bounds) (*Object, error) {
	record, err := d.plain(record, limits.Bytes)
	if err != nil {
		return nil, err
	}
	m := &d.machine
	m.start(record, limits)
	header, err := m.run()
	if err != nil {
		return nil, err
	}
	o, ok := objectOf(header)
	if !ok {
		return nil, errors.New("the record does not begin with the name of a class")
	}
	if o.State, err = m.run(); err != nil {
		return nil, err
	}
	if !limits.walk || m.surelyWithinLimits() {
		return o, nil
	}
	d.budget = budget{left: limits.Limits, path: d.budget.path, cyclesOnce: d.Limits == Limits{}}
	if !d.budget.spend(o.State) || !d.budget.spend(o.Args...) {
		return nil, limits.exceeded(d.budget.left)
	}
	return o, nil
}

// plain returns the pickles of record, which are valid until the next call.
func (d *Decoder) plain(record []byte, limit int) ([]byte, error) {
	if stream, compressed := bytes.CutPrefix(record, []byte(".z")); compressed {
		if err := d.inflate(stream, min(limit, math.MaxInt-1)+1); err != nil {
			return nil, fmt.Errorf("the compressed record is damaged: %w", err)
		}
		record = d.inflated.Bytes()
	}
	switch {
	case len(record) > limit:
		return nil, fmt.Errorf("the record has more than %d bytes", limit)
	case len(record) == 0:
		return nil, errors.New("the record is empty")
	case pickleref.Encoded(record):
		return nil, fmt.Errorf("the client has encrypted or encoded the record (prefix %q)", record[:2])
	}
	return record, nil
}

// inflate decompresses at most n bytes into d.inflated.
func (d *Decoder) inflate(stream []byte, n int) (err error) {
	if used, ok := d.inflater.(zlib.Resetter); ok {
		err = used.Reset(bytes.NewReader(stream), nil)
	} else {
		d.inflater, err = zlib.NewReader(bytes.NewReader(stream))
	}
	if err != nil {
		return err
	}
	d.inflated.Reset()
	_, err = d.inflated.ReadFrom(io.LimitReader(d.inflater, int64(n)))
	return err
}
