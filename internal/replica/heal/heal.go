// Package heal connects a file backend to the other copies of its data, so that a read which fails its
// checksum can be repaired before it returns.
//
// A file backend has a sum for each block of its log and for each chunk of a blob. After a mismatch or a
// read error, it rebuilds the data from each [Source] in turn, and accepts only a result that satisfies its
// own sum. A source therefore needs no trust: it may be stale, damaged or unrelated. The sums of one backend
// never decide anything about another.
//
// Its tests are in filestorage/internal/rebuild, and in tests/mirrortests/heal_test.go and the files beside it.
package heal

import (
	"context"
	"errors"
	"io"
	"iter"
	"os"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/storage"
)

// Source is another copy of the data. Its calls return within a timeout, wait for no lock that a commit,
// pack or start holds, and pass on the [Mode] of their context.
//
// A [*storage.NotFoundError], [*storage.CorruptError] or [*storage.UnsupportedError] means that the source
// has no intact copy. After any other error it counts as unreachable.
type Source interface {
	Name() string
	Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
	LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error)
	OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error)
}

// Outsider is a [Source] other than an in-sync backend, such as an archive or an asynchronous backend. It does not
// overrule in-sync backends that agree (rule Q8).
type Outsider struct{ Source }

// BackupPrefix begins the name of a [Source] that is an archive. It is part of the protocol between hosts.
const BackupPrefix = "backup "

// OwnCopy is [Fault.Source] if only one of the disk and the page cache had the damage.
const OwnCopy = "its own disk or page cache"

// IsArchive reports whether s is no backend.
func IsArchive(s Source) bool { return strings.HasPrefix(s.Name(), BackupPrefix) }

// IsInSync reports whether s is no [Outsider].
func IsInSync(s Source) bool {
	_, outside := s.(Outsider)
	return !outside
}

// Stamper is a [Source] that can identify its files, as [storage.Mender] does.
type Stamper interface {
	BlobStamp(ctx context.Context, oid storage.OID, serial storage.TID) (string, error)
}

// Peers is what the owner of a file backend provides. The backend may call it from within any of its own
// methods, and before its opening has returned.
type Peers interface {
	// Sources yields the other copies: the in-sync backends first, and of those the cheapest. Each is valid until the
	// loop continues. An error stands for a copy that may be intact but is unreachable, and does not end the sequence.
	Sources(ctx context.Context) iter.Seq2[Source, error]
	// Report receives each fault. It must not block.
	Report(Fault)
}

// ReadErrorCounter is implemented by [Peers] that count the requests which the disk has failed. Those that a retry
// overcomes lead to no [Fault].
type ReadErrorCounter interface {
	// CountReadErrors must not block.
	CountReadErrors(n int64)
}

// CountReadErrors passes n to p, if that is a [ReadErrorCounter]. p may be nil.
func CountReadErrors(p Peers, n int64) {
	if counter, ok := p.(ReadErrorCounter); ok {
		counter.CountReadErrors(n)
	}
}

// TestDisk lets tests inject read errors. If its [Peers] implement it, a backend reads its log and blobs with it.
type TestDisk interface {
	ReadAt(f *os.File, b []byte, off int64) (int, error)
}

// Fault describes adjacent blocks of a log, one blob, or one auxiliary file that failed a check or could not be read.
type Fault struct {
	Path           string // of the damaged file
	Offset, Length int64
	Blob           bool
	OID            storage.OID // of a blob
	TID            storage.TID // of a blob, or of a transaction at that place; 0 if unknown
	ReadError      bool        // whether the disk reported an error, instead of returning wrong bytes
	Outcome        Outcome
	Source         string // the name of the source that had the data, if any
	Kept           string `json:",omitempty"` // the file that has the replaced bytes
	Obstacle       string `json:",omitempty"` // why the data of Source was not written
	// Undecided qualifies [Lost]: a person may have changed the blob, so it stays as it is. The reader got the
	// recorded contents.
	Undecided bool `json:",omitempty"`
	// Difference describes an undecided file, relative to those contents.
	Difference blobshape.Difference `json:",omitzero"`
	// Auxiliary means that the file is neither a log nor a blob, but an index, for example.
	Auxiliary bool `json:",omitempty"`
}

// ConfinedError is the failure of a read that concerns one block or one blob file, which the backend has reported as a
// [Fault]. It is a refusal, so the backend stays in service, and a verification continues with the next data.
type ConfinedError struct {
	Err error
	// Unreadable means that a blob's file is locked, has lost a sector or is damaged, and that no repair is pending.
	Unreadable bool
	// Lost means that the data fails its sums, and that the backend has found no intact copy among its [Peers].
	Lost bool
}

func (e *ConfinedError) Error() string { return e.Err.Error() }

func (e *ConfinedError) Unwrap() error { return &storage.UnavailableError{Err: e.Err} }

// ErrAwaitsRepair is the cause of a vote's refusal while the backend repairs itself. The transaction can be repeated.
var ErrAwaitsRepair = errors.New("a damaged block awaits a repair from a backup")

// IsConfined reports whether err wraps a [*ConfinedError].
func IsConfined(err error) bool { return errtype.Is[*ConfinedError](err) }

// IsUnreadable reports whether err wraps a [*ConfinedError] for a blob that is as good as missing.
func IsUnreadable(err error) bool {
	confined, ok := errors.AsType[*ConfinedError](err)
	return ok && confined.Unreadable
}

// IsLost reports whether err wraps a [*ConfinedError] for data without an intact copy.
func IsLost(err error) bool {
	confined, ok := errors.AsType[*ConfinedError](err)
	return ok && confined.Lost
}

// Outcome is the result of an attempted repair.
type Outcome string

const (
	// Repaired means that the reader got the committed bytes, and the file has them again.
	Repaired Outcome = "repaired"
	// Postponed means that the read failed, because a copy that may be intact is unreachable, or that the file
	// cannot be rewritten yet. In that case the reader may have got the committed bytes.
	Postponed Outcome = "postponed"
	// Unrepairable means that a source is intact, but this file could not be rebuilt from it or rewritten.
	// The reader got the committed bytes or a [*storage.CorruptError], and the backend needs a resync.
	Unrepairable Outcome = "unrepairable"
	// Lost means that no copy is intact. A verification or a copy got what the disk returns, and a client a [*ConfinedError].
	Lost Outcome = "lost"
	// Reported means that no repair was tried, because the mode was [Reporting].
	Reported Outcome = "reported"
	// Unreadable means that the read failed, and that no sum can guide a repair: the file cannot be opened, or the
	// bad sector is in data without sums. [Fault.Obstacle] has the error, and the reader got a [*ConfinedError].
	Unreadable Outcome = "unreadable"
)

// Mode selects what a read does about a mismatch. It travels in the context, as a part of [loadhint.Reading],
// because it must pass through the methods of [storage.Storage].
type Mode uint8

const (
	// Repairing is the default.
	Repairing Mode = iota
	// Strict fails with a [*storage.CorruptError]. A repair reads its sources so, and therefore starts no other.
	Strict
	// Unchecked returns what the disk returns, and changes nothing.
	Unchecked
	// Skipping is Unchecked, except that an iteration omits the records that it cannot read, and a blob has zeros in
	// place of its bad sectors.
	Skipping
	// Reporting changes nothing, and reports each mismatch or read error with the outcome [Reported]. The reader of a log
	// gets what the disk returns. For a blob, or a block that cannot be read, it gets a [*ConfinedError].
	Reporting
	// Copying is Repairing for a reader that is no client. A blob without an intact copy ends with a [*DamagedBlobError].
	Copying
	// SetAside is Strict, and opens the copy of a blob that a pack or a truncation has set aside. A storage that does not
	// know the mode opens the blob itself.
	SetAside
)

// ReportsFaults reports whether m, a result of [ModeOf], repairs or reports the damage that it meets.
func (m Mode) ReportsFaults() bool { return m == Repairing || m == Reporting }

// exactMode returns the mode of [WithMode].
func exactMode(ctx context.Context) Mode { return Mode(loadhint.ReadingOf(ctx).Mode) }

// WithMode returns a context whose reads have the given mode.
func WithMode(ctx context.Context, mode Mode) context.Context {
	r := loadhint.ReadingOf(ctx)
	r.Mode = uint8(mode)
	return loadhint.WithReading(ctx, r)
}

// WithModeOf returns ctx with the mode of other.
func WithModeOf(ctx, other context.Context) context.Context {
	return WithMode(ctx, exactMode(other))
}

// ModeOf returns the mode of [WithMode]. [Copying] and [SetAside] concern only blobs, so it
// returns the modes that they refine; see [IsCopying] and [IsSetAside].
func ModeOf(ctx context.Context) Mode {
	mode := exactMode(ctx)
	switch mode {
	case Copying:
		return Repairing
	case SetAside:
		return Strict
	}
	return mode
}

// IsSetAside reports whether ctx has the mode [SetAside].
func IsSetAside(ctx context.Context) bool { return exactMode(ctx) == SetAside }

// Direct returns a context whose reads bypass the page cache, where the file system allows it (rule Q12).
func Direct(ctx context.Context) context.Context {
	r := loadhint.ReadingOf(ctx)
	r.Direct = true
	return loadhint.WithReading(ctx, r)
}

// IsForClient reports whether the reads of ctx may be those of a client, and not those of a job, a copy or a verification.
func IsForClient(ctx context.Context) bool {
	r := loadhint.ReadingOf(ctx)
	return !r.Direct && Mode(r.Mode) != Copying && loadhint.JobOf(ctx) == nil
}

// IsDirect reports whether ctx descends from [Direct].
func IsDirect(ctx context.Context) bool { return loadhint.ReadingOf(ctx).Direct }
