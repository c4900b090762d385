package guard

import (
	"context"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Sources returns the backend as a source for the repair of another. A wrapper may transform the records, whereas a
// sum covers them as they are stored, so the storage below it follows.
func (r *Replica) Sources() []heal.Source {
	if r.inner == nil {
		return []heal.Source{source{r}}
	}
	return []heal.Source{source{r}, source{r.inner}}
}

// unwrapped returns the innermost storage of a wrapper, or nil.
func unwrapped(s storage.Storage) (inner storage.Storage) {
	for {
		wrapper, ok := s.(interface{ Unwrap() storage.Storage })
		if !ok {
			return inner
		}
		s = wrapper.Unwrap()
		inner = s
	}
}

// NewSource guards a source that is no backend, such as an archive. Nothing waits for its abandoned calls.
func NewSource(raw heal.Source, timeout func() time.Duration) heal.Source {
	return source{newReader(sourceStorage{Source: raw}, sourceOwner{name: raw.Name(), timeout: timeout}, new(History))}
}

// sourceStorage and sourceOwner implement only the methods that the reads of a source call.
type (
	sourceStorage struct {
		heal.Source
		otherMethods //lint:ignore U1000 it completes the interface
	}
	otherMethods struct{ storage.Storage }
	sourceOwner  struct {
		Owner
		name    string
		timeout func() time.Duration
	}
)

func (o sourceOwner) Name() string               { return o.name }
func (sourceOwner) MayBeMarked(storage.TID) bool { return false }
func (o sourceOwner) Timeouts() Timeouts         { return Timeouts{Read: o.timeout()} }
func (o sourceOwner) Panicked(p any) error       { return fmt.Errorf("%s panicked: %v", o.name, p) }

// source implements [heal.Source]. No failure is a fault, because the mirror may have no better copy.
type source struct{ r *Replica }

func (s source) Name() string { return s.r.owner.Name() }

// withoutValues hides the hints of the read that needs a repair, such as that it wants no records.
type withoutValues struct{ context.Context }

func (withoutValues) Value(any) any { return nil }

// begin returns the context of a call. The read that waits for it gets the source's timeout in addition to its own, so
// that a source that hangs neither faults the reader's backend nor hides the next source.
func (s source) begin(ctx context.Context, op Op) (context.Context, error) {
	if s.r.Hangs(op) {
		return nil, s.r.named(op.String(), context.DeadlineExceeded)
	}
	reader, timeout := deadline.ProgressOf(ctx), s.r.owner.Timeouts().Read
	extend := func() { reader.Report(timeout) }
	extend()
	return deadline.Observe(heal.WithModeOf(withoutValues{ctx}, ctx), extend), nil
}

func (s source) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		if ctx, err := s.begin(ctx, OpIterate); err != nil {
			yield(nil, err)
		} else {
			s.r.For(Maintain).Iterate(ctx, from, through)(yield)
		}
	}
}

func (s source) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	ctx, err := s.begin(ctx, OpLoad)
	if err != nil {
		return storage.Revision{}, err
	}
	return s.r.For(Maintain).LoadBefore(ctx, oid, before)
}

func (s source) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	ctx, err := s.begin(ctx, OpBlob)
	if err != nil {
		return nil, err
	}
	return s.r.For(Maintain).OpenBlob(ctx, oid, serial)
}

// BlobStamp implements [heal.Stamper].
func (s source) BlobStamp(ctx context.Context, oid storage.OID, serial storage.TID) (string, error) {
	ctx, err := s.begin(ctx, OpBlob)
	if err != nil {
		return "", err
	}
	return s.r.For(Maintain).BlobStamp(ctx, oid, serial)
}
