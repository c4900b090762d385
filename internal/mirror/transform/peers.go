package transform

import (
	"context"
	"errors"
	"iter"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// peers lets a file below the codec repair itself from any other copy. The file's sums cover the stored records, so each
// source is offered with its records encoded. The source itself follows, because it may be another file below the same
// codec, whose damaged records can still supply the missing bytes.
type peers struct {
	heal.Peers
	format format
}

// Sources implements [heal.Peers].
func (p peers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for source, err := range p.Peers.Sources(ctx) {
			if err == nil && !yield(p.encoding(source), nil) || !yield(source, err) {
				return
			}
		}
	}
}

func (p peers) encoding(source heal.Source) heal.Source {
	if outsider, ok := source.(heal.Outsider); ok {
		return heal.Outsider{Source: p.encoding(outsider.Source)}
	}
	return encodingSource{source, p.format}
}

// encodingSource is a source with its records in their stored form.
type encodingSource struct {
	heal.Source
	format format
}

func (s encodingSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return mapLog(s.Source.Iterate(ctx, from, through), s.format.encodeRecord)
}

func (s encodingSource) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.Source.LoadBefore(ctx, oid, before)
	if err == nil {
		rev.Data, err = s.format.encode(rev.Data)
	}
	return rev, err
}

// BlobStamp implements [heal.Stamper].
func (s encodingSource) BlobStamp(ctx context.Context, oid storage.OID, serial storage.TID) (string, error) {
	if stamper, ok := s.Source.(heal.Stamper); ok {
		return stamper.BlobStamp(ctx, oid, serial)
	}
	return "", errors.ErrUnsupported
}
