package loadhint

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/pool"
)

// Reading selects how a storage reads. The zero value is an application's read, which gets complete and intact data.
// Each function that sets a field keeps the others, and wrappers and nested mirrors pass all of them on. Only the
// source of a repair starts afresh, with nothing but the Mode.
//
// A file storage looks at damage in two steps:
//
//  1. Mode decides about a block or a blob that fails its sum. Direct, in any mode, makes that the disk's copy.
//  2. A transaction that then still fails its own checksum ends an iteration with Verified, and otherwise gets the
//     damage mark. Salvage also tolerates its malformed fields, as far as a copy does not need them.
//
// The remaining fields concern only iterations, and combine as follows:
//
//   - HeadersOnly skips the second step, unless Verified is set. In the mode heal.Skipping, it also passes over
//     damage between the headers.
//   - IgnoreBlobs cancels IntactRecords in a file storage.
//
// Another host of a cluster honors the same fields. A ZEO server has no sums, and its client honors only the last three.
//
// Whether a load is [Optional], or may use the record cache, changes with each load. These have keys of their own, so
// that setting them needs no lookup.
type Reading struct {
	Mode   uint8 // a heal.Mode
	Direct bool  // see heal.Direct

	Verified *atomic.Bool // see checksum.Verifying; the storage sets it to confirm that it verifies
	Salvage  bool         // see checksum.Salvaging

	Fingerprint bool // see [Fingerprint]
	SkipLarge   bool // see [SkipLarge]

	MaxLoad int32         // see [MaxLoad]; it concerns only loads
	Memory  *pool.Records // see [WithMemory]

	HeadersOnly   bool // see [HeadersOnly]
	IgnoreBlobs   bool // see [IgnoreBlobs]
	IntactRecords bool // see [IntactRecords]
}

type readingKey struct{}

// readingContext holds its value itself, so that both need one allocation.
type readingContext struct {
	context.Context
	reading Reading
}

func (c *readingContext) Value(key any) any {
	if key == (readingKey{}) {
		return &c.reading
	}
	return c.Context.Value(key)
}

// ReadingOf returns the Reading of ctx.
func ReadingOf(ctx context.Context) Reading {
	if r, ok := ctx.Value(readingKey{}).(*Reading); ok {
		return *r
	}
	return Reading{}
}

// WithReading returns a context whose reads follow r, which is usually a changed result of [ReadingOf].
func WithReading(ctx context.Context, r Reading) context.Context { return &readingContext{ctx, r} }

// IgnoreBlobs marks iterations whose caller does not use Record.OpenBlob. A storage may then leave
// it nil where finding out whether a record has a blob is expensive.
func IgnoreBlobs(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.IgnoreBlobs = true
	return WithReading(ctx, r)
}

// NeedBlobs cancels [IgnoreBlobs], for a wrapper that uses Record.OpenBlob whatever its caller does.
func NeedBlobs(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.IgnoreBlobs = false
	return WithReading(ctx, r)
}

// IgnoresBlobs reports whether ctx descends from [IgnoreBlobs].
func IgnoresBlobs(ctx context.Context) bool { return ReadingOf(ctx).IgnoreBlobs }

// Fingerprint marks iterations whose records are only hashed. A codec then yields a record that it cannot decode as it
// is stored, so that the damage changes the fingerprint, as in a plain file, and fails no start.
func Fingerprint(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.Fingerprint = true
	return WithReading(ctx, r)
}

// SkipLarge marks listings of current records whose caller only looks for blobs. A file storage in this process then
// ends the listing with a [*LargeRecordError] at a record that has more than [MaxSmallRecord] bytes and no blob file.
func SkipLarge(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.SkipLarge = true
	return WithReading(ctx, r)
}

// MaxSmallRecord is many times the size of a blob's record, which leaves room for its encoding.
const MaxSmallRecord = 512

// MaxLoad marks loads whose caller must find memory before it gets a record of more than size bytes. A file storage in
// this process returns a [*LargeRecordError] instead of reading one. A size of 0 removes the hint.
func MaxLoad(ctx context.Context, size int32) context.Context {
	r := ReadingOf(ctx)
	r.MaxLoad = size
	return WithReading(ctx, r)
}

// WithMemory marks loads whose caller recycles large records. A file storage in this process reads them into memory
// from records, and does not refer to that afterwards.
func WithMemory(ctx context.Context, records *pool.Records) context.Context {
	r := ReadingOf(ctx)
	r.Memory = records
	return WithReading(ctx, r)
}

// LargeRecordError names a record that was not read, so that the caller can continue after it. It is not a fault of the
// storage. Unlike a record without data, an error passes any wrapper.
type LargeRecordError struct {
	OID  uint64
	Size int64 // set for [MaxLoad]
}

func (*LargeRecordError) Error() string { return "a large record was skipped" }
func (*LargeRecordError) Unwrap() error { return errors.ErrUnsupported }

// HeadersOnly marks iterations whose caller does not use Transaction.Records. A remote storage then
// sends no records in advance.
func HeadersOnly(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.HeadersOnly = true
	return WithReading(ctx, r)
}

// ReadsHeadersOnly reports whether ctx descends from [HeadersOnly].
func ReadsHeadersOnly(ctx context.Context) bool { return ReadingOf(ctx).HeadersOnly }

// IntactRecords marks iterations whose caller needs each record with its blob. A storage then returns [ErrPacked]
// instead of a record whose blob a pack may have removed (rule E9). A server of release 0.10.0 or earlier also needs
// the mark in order to report the records that a pack has removed.
func IntactRecords(ctx context.Context) context.Context {
	r := ReadingOf(ctx)
	r.IntactRecords = true
	return WithReading(ctx, r)
}

// NeedsIntactRecords reports whether ctx descends from [IntactRecords].
func NeedsIntactRecords(ctx context.Context) bool { return ReadingOf(ctx).IntactRecords }
