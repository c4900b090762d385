package archive

import (
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/storage"
)

// Errors of this package match these values with [errors.Is]. Any other error is a failure of the
// store, the source or a temporary file, and may be transient.
var (
	ErrNotArchive  = errors.New("not an archive")              // the location has neither archive.json nor its copy
	ErrExists      = errors.New("archive exists")              // Init found an archive
	ErrVersion     = errors.New("unsupported archive format")  // a newer release wrote the archive
	ErrKey         = errors.New("wrong key")                   // the key is missing, malformed, wrong or not needed
	ErrForeign     = errors.New("archive of another database") // see Archive.Adopt
	ErrOutOfRange  = errors.New("no such restore point")       // the time or run is not in the archive
	ErrClones      = errors.New("several servers share the archive")
	ErrDamaged     = errors.New("archive is damaged") // an object is missing or corrupt
	ErrMissingBlob = errors.New("blob is missing from the archive")
)

// errDiverged ends a run, because the source's log no longer continues it or the archive has
// changed owner.
var errDiverged = errors.New("the run cannot be continued")

// hintedError is an error of one of the kinds above, with advice for the operator.
type hintedError struct {
	kind error
	text string
	hint string
	key  string // of the damaged object, if there is one
	// through is the latest time that a restore may reach despite the error, or 0 if that is unknown.
	through storage.TID
}

// Reachable lets the commands search for an earlier state that is complete.
func (e *hintedError) Reachable() storage.TID { return e.through }

func (e *hintedError) Error() string { return e.text }
func (e *hintedError) Unwrap() error { return e.kind }

func newError(kind error, hint, format string, args ...any) error {
	return &hintedError{kind: kind, text: fmt.Sprintf(format, args...), hint: hint}
}

func damaged(key string, cause any) error {
	return &hintedError{kind: ErrDamaged, text: fmt.Sprintf("object %s is damaged: %v", key, cause), key: key}
}

func missingSegment(key string) error {
	return &hintedError{kind: ErrDamaged, text: fmt.Sprintf("segment %s is missing", key), key: key}
}

// damagedKey returns the object that err reports as damaged, or "".
func damagedKey(err error) string {
	if e, ok := errors.AsType[*hintedError](err); ok {
		return e.key
	}
	return ""
}

// Hint returns advice for the operator about an error of this package, or "" if there is none.
func Hint(err error) string {
	if e, ok := errors.AsType[*hintedError](err); ok {
		return e.hint
	}
	if errtype.Is[*readers.SpoolError](err) {
		return "a temporary file has failed, not the stored data; check that the temporary directory (temp-dir, or $TMPDIR) exists, is writable and has free space"
	}
	return ""
}
