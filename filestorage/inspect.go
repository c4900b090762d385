package filestorage

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/offline"
	"github.com/zeoraid/raidstorage/storage"
)

// This file is the public form of package offline.

// Finding describes a problem found in a FileStorage.
type Finding struct {
	// Kind classifies the finding for programs. It is one of:
	//
	//	magic       the file is not a FileStorage
	//	truncated   the file ends inside a transaction, or with bytes that do not form one
	//	unfinished  the last transaction was voted but not finished
	//	length      two lengths disagree with each other or with the data they enclose
	//	status      a transaction has an invalid status
	//	tid         the tid of a transaction or record is out of order or invalid (a warning
	//	            if it was written that way, because such a file is usable)
	//	record      bytes in a transaction do not form one of its records
	//	checksum    a transaction fails its checksum but shows no other damage
	//	damaged     a transaction was copied from one that failed its checksum, or is in a
	//	            block that fails its checksum in Data.fs.sums
	//	previous    a pointer to the object's previous record is wrong
	//	back        a pointer to the record that holds the data is wrong
	//	index       the index file does not match the data file (a warning if ZODB older
	//	            than 3.10 wrote it)
	//	pickle      a record's data is not two pickles
	//	dangling    a current record refers to an object that cannot be loaded
	//	blob        a blob file is missing or fails its checksum, or Recover cannot read it
	//	orphan      a blob file belongs to no revision (a warning)
	//	temporary   a temporary file was left behind (a warning)
	//	unreadable  the disk cannot read these bytes, or a part of this record
	//	lost        Recover did not copy this data
	Kind   string
	Offset int64 // byte offset in the file; -1 if the finding has no position
	Length int64 // number of affected bytes; 0 if not applicable
	TID    storage.TID
	OID    storage.OID // affected object; valid only if Object is true
	Object bool
	// Warning is true if the finding is harmless and the database is intact, as with files left
	// behind by a crash.
	Warning bool
	Text    string // human-readable description
}

// InspectOptions configures [Check], [Dump] and [Recover]. The zero value is ready to use. The
// callbacks run one at a time on the calling goroutine.
type InspectOptions struct {
	// Found is called with each finding in the order of discovery, and may retain it. If Found is
	// nil, findings are only counted.
	Found func(Finding)
	// Progress, if not nil, is called periodically with the number of bytes read so far and the
	// total number to read.
	Progress func(done, total int64)
	// Opaque declares that record data is not pickled, so its contents are not inspected.
	Opaque bool
	// Live declares that another process may be writing the file. An unfinished transaction at the
	// end of the file is then not reported.
	Live bool
	// BlobDir is the blob directory, as in [Options]. If both BlobDir and BlobFile are unset,
	// blobs are not checked. [Check] also lists the directory to find orphaned files, which takes
	// 24 bytes of memory per blob.
	BlobDir string
	// BlobFile returns the expected path of a revision's blob file. Set it if the blobs are stored
	// outside a standard blob directory.
	BlobFile func(storage.OID, storage.TID) string
	// FreshBlobDir is the directory in which [Recover] places the blobs from BlobDir or BlobFile.
	// It must not exist yet.
	FreshBlobDir string
	// WholeOnly restricts [Recover] to intact transactions. By default Recover also copies the
	// readable records of damaged transactions.
	WholeOnly bool
	// JSON makes [Dump] write one JSON object per line.
	JSON bool
}

// Report summarizes a run of [Check], [Dump] or [Recover].
type Report struct {
	Size         int64 // file size in bytes
	Transactions int64 // complete transactions; for Recover, transactions written
	Records      int64 // records in those transactions
	Objects      int64 // objects that have a record
	Findings     int64 // number of findings, excluding warnings
	Warnings     int64
	Blobs        int64 // blobs that Recover linked or copied
	// LostBytes is the number of bytes that could not be parsed as part of a transaction or, for
	// [Recover], that were not copied.
	LostBytes int64
}

// Check verifies the FileStorage at path and reports each problem to opts.Found. It covers
// everything that Python's fstest and fsrefs check, and also the index file, the
// previous-record and back pointers of all records, the pickles of all revisions, and blobs.
// It compares the file and its blobs with the checksums beside it, if those belong to it.
// Orphaned blob files and temporary files left by a crash are reported as warnings, unless
// opts.Live indicates that they may be in use.
//
// Check modifies nothing and takes no lock. It continues past damage and bad sectors, so one problem
// does not hide another. It reads the file twice, up to the size that the file had at the start. It
// needs memory for an index, a few bytes per object, and the largest record.
//
// Check returns an error only if it could not complete, because the file could not be read or
// ctx was done. The report then covers the part that was checked. A file that is not a
// FileStorage produces a finding, not an error.
func Check(ctx context.Context, path string, opts InspectOptions) (report *Report, err error) {
	r, err := offlineTools().Check(ctx, path, opts.offline())
	return (*Report)(r), err
}

// Dump writes the contents of the FileStorage at path to out in file order, with one line for
// each transaction, record and damaged region. It takes no lock and continues past damage.
// With opts.JSON, the lines have these forms:
//
//	{"type":"transaction","offset":4,"tid":"…","time":"…","length":…,"status":" ",
//	 "user":"…","description":"…","extension":"base64"}
//	{"type":"record","offset":…,"oid":"…","tid":"…","size":…,"class":"module.name",
//	 "previous":…,"back":…,"deleted":true}
//	{"type":"damage","kind":"…","offset":…,"length":…,"tid":"…","oid":"…","text":"…"}
//
// Empty and zero fields are omitted. The fields previous and back are offsets; length and size
// are byte counts. Each finding is passed to opts.Found before its line is written.
func Dump(ctx context.Context, path string, out io.Writer, opts InspectOptions) (report *Report, err error) {
	r, err := offlineTools().Dump(ctx, path, out, opts.offline())
	return (*Report)(r), err
}

// Recover copies the readable contents of the FileStorage at damaged to a new FileStorage at
// fresh, which must not exist. Transactions keep their ids, metadata and order. Recover
// reports problems to opts.Found as [Check] does. It also reports a finding of kind "lost" for
// everything that it does not copy: byte ranges, transactions, and the objects that they are
// known to have changed. These rules apply:
//
//   - The readable records of a damaged transaction are copied, even if its header is
//     lost (but see [InspectOptions.WholeOnly]). Bytes at the end of the file that no
//     complete transaction follows are not copied, because that transaction never finished.
//   - Transactions after a gap in the file are copied.
//   - After a read error, the file is read block by block past the page cache. A block that stays
//     unreadable is a finding of kind "unreadable". Every record that has a byte in it is lost.
//   - A transaction whose only fault is a checksum mismatch also counts as damaged, with
//     all records readable. The copy has no checksums, so the transaction gets the damage mark
//     of [Storage.Iterate]. So does one in a block that fails its checksum in the file
//     Data.fs.sums, if that belongs to the damaged file.
//   - A record whose data is not valid pickles is lost, unless opts.Opaque is true. The
//     object reverts to its previous revision.
//   - If a record reuses the data of a lost record, the object does not exist from that
//     revision on.
//   - A transaction keeps its id, in order or not, if its records have the same id.
//     Otherwise a transaction with an out-of-order id is lost, unless its records agree on
//     an id that is in order. For a transaction without records, the order of the copy decides.
//   - A transaction whose id is too large to allow later commits (see
//     [storage.MaxGivenTID]) receives the next id after the preceding transactions, with
//     a finding of kind "tid".
//   - Pointers, lengths and statuses are corrected.
//   - With opts.FreshBlobDir, the blobs of the copied records are placed in that directory.
//     They are hard-linked where possible, since blob files never change. A record whose
//     blob is missing, or must be copied and has a bad sector, is copied without it, with a finding
//     of kind "blob". The object keeps its class, so objects that refer to it still load, and opening
//     the blob reports that it is missing. A blob that fails its checksum is such a finding too, and
//     keeps that checksum beside the copy. Without opts.FreshBlobDir, blobs are ignored.
//
// In the result, Check finds only such damage, missing blobs, references to lost objects, and references
// that were already dangling. The damaged file and its blobs are not modified.
//
// The new file and blob directory get the owners of the originals. Each keeps the permissions for the group and
// for others only if it is in the same directory as its original.
//
// After an error, Recover leaves nothing at fresh or opts.FreshBlobDir. It returns a
// [*storage.InvalidError] if either already exists, if only one of the two blob
// directories is given, or if damaged has neither a transaction nor a FileStorage header. It
// returns a [*LockedError] if another process is writing fresh.
func Recover(ctx context.Context, damaged, fresh string, opts InspectOptions) (*Report, error) {
	r, err := offlineTools().Recover(ctx, damaged, fresh, opts.offline())
	return (*Report)(r), publicLockError(err)
}

// Rechecksum copies the FileStorage at path to fresh, which must not exist, recomputes the
// checksums that do not match, and returns their number. Use it for files that another tool
// has rewritten, such as a file converted to RelStorage and back. No other byte changes, so
// the copy uses the same blob directory. The original is not modified. The copy gets its owner
// and permissions as with [Recover].
//
// The new checksums are marked as belonging to copied transactions: they detect later changes,
// but verification does not accept them as evidence of what was committed.
//
// Rechecksum first runs [Check]. If the transactions have problems other than checksum
// mismatches, it passes them to opts.Found and returns a [*storage.InvalidError]; use
// [Recover] for such a file. It returns a [*LockedError] if a [Storage] has the file open for
// writing. After an error, fresh does not exist.
func Rechecksum(ctx context.Context, path, fresh string, opts InspectOptions) (recomputed int64, err error) {
	recomputed, err = offlineTools().Rechecksum(ctx, path, fresh, opts.offline())
	return recomputed, publicLockError(err)
}

func offlineTools() offline.Tools {
	return offline.Tools{
		ReadIndex: readIndexFile,
		IsFence:   isFence,
		OpenAudit: func(ctx context.Context, path, blobDir string, r io.ReaderAt) (offline.Audit, error) {
			a, err := openAudit(ctx, path, blobDir, r)
			if err != nil {
				return nil, err
			}
			return a, nil
		},
	}
}

func (o InspectOptions) offline() offline.Options {
	opts := offline.Options{
		Progress: o.Progress, Opaque: o.Opaque, Live: o.Live, WholeOnly: o.WholeOnly, JSON: o.JSON,
		BlobDir: o.BlobDir, BlobFile: o.BlobFile, FreshBlobDir: o.FreshBlobDir,
	}
	if o.Found != nil {
		opts.Found = func(f offline.Finding) { o.Found(Finding(f)) }
	}
	return opts
}
