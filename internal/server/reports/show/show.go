// Package show prints the objects of a database, and their changes, as JSON Lines.
//
// A record that cannot be read or decoded gets a line with its error, and does not end a scan.
package show

import (
	"context"
	"io"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// Printer prints from one source. Its methods must not run concurrently.
type Printer struct {
	Source storage.Storage
	// Local means that a load takes no round trip.
	Local bool
	// Out receives whole lines, from one goroutine at a time.
	Out io.Writer
	// Progress receives the number of records that a scan has handled, and their expected total or 0. It
	// never runs concurrently with a write to Out.
	Progress func(done, total int64)
	Warn     func(message string)

	failed   atomic.Int64
	printed  bool
	decoders sync.Pool
}

// Failed returns the number of lines that have reported an error.
func (p *Printer) Failed() int64 { return p.failed.Load() }

// PackedHint is the advice for a state or change that a pack has removed.
const PackedHint = "for history that was packed, use an archive, or the Data.fs.old that the pack left, as SOURCE"

// checkNotPacked refuses the state after transaction at if a pack has passed it. Callers check after
// reading, because a concurrent pack makes objects look as if they had never existed.
func (p *Printer) checkNotPacked(ctx context.Context, at storage.TID) error {
	err := storage.ViewAt(ctx, p.Source, at, func(*storage.Tx) error { return nil })
	if errtype.Is[*storage.ReadConflictError](err) {
		return location.Refuse(PackedHint, "the output is unreliable: %v", err)
	}
	return err
}

// load returns the revision of oid before a transaction, or a zero revision if there is none. It returns
// a [*objpath.RecordError] if only this record is unreadable.
func (p *Printer) load(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := p.Source.LoadBefore(ctx, oid, before)
	if err != nil && !answer.IsNotFound(err) {
		// Servers report damage in various ways. It differs from an outage in that other requests succeed.
		if _, outage := p.Source.LastTID(ctx); outage != nil {
			return rev, err
		}
		rev, err = p.Source.LoadBefore(ctx, oid, before)
	}
	switch {
	case err == nil:
		return rev, nil
	case answer.IsNotFound(err):
		return storage.Revision{}, nil
	case ctx.Err() != nil || storage.Classify(err) == storage.ClassRefusal:
		return rev, err
	}
	return rev, &objpath.RecordError{OID: oid, Cause: err}
}

// decode decodes a record for l.
func (p *Printer) decode(l *line, record []byte) (*zodb.Object, error) {
	d, ok := p.decoders.Get().(*zodb.Decoder)
	if !ok {
		d = new(zodb.Decoder)
	}
	maxBytes := objpath.AnySize
	if l.small { // a decoder retains its last record
		maxBytes = smallRecord
		defer p.decoders.Put(d)
	}
	o, memory, err := opening.Private[*zodb.Decoder]().Decode(d, record, maxBytes)
	l.memory += memory
	return o, err
}

func (p *Printer) write(lines []byte) error {
	if len(lines) == 0 {
		return nil
	}
	p.printed = true
	if _, err := p.Out.Write(lines); err != nil {
		return location.Refuse("", "write the output: %w", err)
	}
	return nil
}
