package heal

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/storage"
)

// DamagedBlobError ends a blob that fails its sums, and for which no intact copy was found (rule V16). Its reader first
// returns all the bytes that the copy has, and then this error in place of [io.EOF]. A copy that does not expect it
// therefore fails, and one that does stores the bytes together with Sums.
type DamagedBlobError struct {
	OID storage.OID
	TID storage.TID
	// Sums describes the contents that were committed. It is text that only a file backend interprets, and archives store it.
	Sums string
	// Postponed means that a copy which may be intact was unreachable. Only a backend that can repair the blob later stores it.
	Postponed bool
	// Padded means that zeros stand for bad sectors. No client gets such a blob, and so no storage without sums does.
	Padded bool
}

func (e *DamagedBlobError) Error() string {
	return fmt.Sprintf("the blob of object %v at %v does not match its checksum, and no intact copy was found", e.OID, e.TID)
}

// Unwrap makes a postponed repair a refusal, as it is for a client.
func (e *DamagedBlobError) Unwrap() error {
	if !e.Postponed {
		return nil
	}
	return &storage.UnavailableError{Err: errors.New("a copy that may be intact is unreachable")}
}

// DamageOf returns the [*DamagedBlobError] that err wraps, or nil.
func DamageOf(err error) *DamagedBlobError {
	damage, _ := errors.AsType[*DamagedBlobError](err)
	return damage
}

// ForCopy returns ctx with the mode [Copying] in place of the default. The writer that can keep the sums of a damaged blob
// calls it when it opens the blob of a record. The code between source and writer therefore cannot forget them. For a
// storage without sums, see [OpenAsItIs].
func ForCopy(ctx context.Context) context.Context {
	if ModeOf(ctx) != Repairing {
		return ctx
	}
	return WithMode(ctx, Copying)
}

// NotForCopy returns ctx with the mode that its own refines, for a writer that cannot keep the sums of a damaged blob.
// It thus undoes [ForCopy].
func NotForCopy(ctx context.Context) context.Context { return WithMode(ctx, ModeOf(ctx)) }

// IsCopying reports whether ctx has the mode [Copying].
func IsCopying(ctx context.Context) bool { return exactMode(ctx) == Copying }

// EndOfBlob returns the error that ends a relayed blob for the reader that has opened it under ctx. damage may be nil.
func EndOfBlob(ctx context.Context, damage *DamagedBlobError) error {
	if damage != nil && (IsCopying(ctx) || damage.Postponed || damage.Padded) {
		return damage
	}
	return io.EOF
}

// OpenAsItIs opens a blob for work that damage must not stop, even if ctx is not from [ForCopy]. The blob then ends as
// [EndOfBlob] says, except that one with zeros for bad sectors is unreadable.
func OpenAsItIs(ctx context.Context, open func(context.Context) (io.ReadCloser, error)) (io.ReadCloser, error) {
	blob, err := open(ForCopy(ctx))
	if err != nil || IsCopying(ctx) {
		return blob, err
	}
	return unmarkedBlob{blob}, nil
}

type unmarkedBlob struct{ io.ReadCloser }

func (b unmarkedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	switch damage := DamageOf(err); {
	case damage == nil, damage.Postponed:
		return n, err
	case damage.Padded:
		return n, &ConfinedError{Err: err, Unreadable: true}
	}
	return n, io.EOF
}
