package filestorage

import (
	"context"
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Values of Finding.Kind.
const (
	kindMagic      = "magic"
	kindTruncated  = "truncated"
	kindUnfinished = "unfinished"
	kindLength     = "length"
	kindStatus     = "status"
	kindTID        = "tid"
	kindRecord     = "record"
	kindChecksum   = "checksum"
	kindDamaged    = "damaged"
	kindPrevious   = "previous"
	kindBack       = "back"
	kindIndex      = "index"
	kindPickle     = "pickle"
	kindDangling   = "dangling"
	kindBlob       = "blob"
	kindOrphan     = "orphan"
	kindTemporary  = "temporary"
	kindUnreadable = "unreadable"
	kindLost       = "lost"
)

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

// checkAbsent returns an error if a data file or an index file exists at path.
func checkAbsent(op, path string) error {
	for _, name := range []string{path, path + indexsaver.Suffix} {
		if _, err := os.Lstat(name); !isMissing(err) {
			return errors.Join(&storage.InvalidError{Op: op, Reason: name + " already exists"}, err)
		}
	}
	return nil
}

// inspection is the state that Check, Dump and Recover share.
type inspection struct {
	walker
	f         *logfile.Reader
	direct    *osfile.Direct
	opts      InspectOptions
	report    Report
	passes    int64            // number of times that the file is read
	reported  int64            // last value passed to Progress
	sums      datafs.Window    // reads transactions for their checksums
	data      []byte           // filled by load
	audit     *audit           // nil until useSums
	blobFiles *blobstore.Files // likewise, and without a blob directory

	pickles pickleref.Scanner
	refs    []storage.OID

	probe  datafs.Window // reads every byte, to find bad sectors
	probed int64         // end of the bytes that probe has read
	named  int64         // end of the last bad block that was reported
}

// inspect opens the file at path.
func inspect(path string, opts InspectOptions) (*inspection, error) {
	f, err := logfile.OpenReader(path)
	if err != nil {
		return nil, err
	}
	info := f.Info()
	if info.IsDir() {
		return nil, errors.Join(&storage.InvalidError{Op: "inspect", Reason: path + " is a directory"}, f.Close())
	}
	in := &inspection{f: f, direct: f.Direct(), opts: opts, report: Report{Size: info.Size()}, passes: 1}
	sectors := &sectorReader{cached: f, direct: in.direct, size: info.Size()}
	in.walker = walker{path: path, sectors: sectors, w: datafs.Window{File: sectors, End: info.Size()}, end: info.Size(), live: opts.Live, found: in.emit}
	return in, nil
}

func (in *inspection) close() error {
	if in.direct.Close(); in.audit != nil {
		_, _ = in.audit.close(), in.blobFiles.Close() // only read
	}
	return in.f.Close()
}

// load reads the first n bytes of the data of rec into in.data.
func (in *inspection) load(rec datafs.RecordHeader, n int64) error {
	if n > int64(cap(in.data)) {
		in.data = make([]byte, n)
	}
	in.data = in.data[:n]
	return in.w.Read(in.data, rec.Data())
}

// readable loads the data of rec into in.data and reports whether it consists of valid pickles, and has no
// bad sector. Data that is too long to inspect is accepted without being loaded.
func (in *inspection) readable(rec datafs.RecordHeader) (bool, error) {
	in.data = in.data[:0]
	if rec.Size <= maxInspectedData {
		if err := in.load(rec, rec.Size); err != nil {
			return false, err
		}
	}
	if bad := in.sectors.isBad(rec.Pos, rec.Next()); bad || rec.Size > maxInspectedData || in.opts.Opaque || pickleref.Encoded(in.data) {
		return !bad, nil
	}
	var err error
	in.refs, err = in.pickles.References(in.refs[:0], in.data)
	return err == nil, nil
}

// emit counts a finding and passes it to opts.Found.
func (in *inspection) emit(f Finding) {
	if f.Warning {
		in.report.Warnings++
	} else {
		in.report.Findings++
	}
	if in.opts.Found != nil {
		in.opts.Found(f)
	}
}

// warn emits f as a warning.
func (in *inspection) warn(f Finding) {
	f.Warning = true
	in.emit(f)
}

// checksumMismatch reports a finding and returns true if p fails its checksum or has the damage mark, but
// shows no other damage. findings is the number of findings before p.
func (in *inspection) checksumMismatch(ctx context.Context, p *segment, findings int64) (bool, error) {
	if p.damaged || in.report.Findings > findings {
		return false, nil
	}
	in.sums.File, in.sums.End = in.w.File, in.w.End
	if marked, err := in.sums.Marked(p.TxnHeader); err != nil {
		return false, err
	} else if marked {
		in.found(Finding{Kind: kindDamaged, Offset: p.Pos, Length: p.next - p.Pos, TID: p.TID, Text: "transaction was copied from one with a checksum mismatch"})
		return true, nil
	}
	_, hasSum, matches, err := in.sums.VerifyChecksum(p.TxnHeader)
	if !hasSum && err == nil && in.failsSums(ctx, p) {
		in.found(Finding{Kind: kindDamaged, Offset: p.Pos, Length: p.next - p.Pos, TID: p.TID,
			Text: "transaction has bytes in a block that fails its checksum in " + in.path + indexsaver.SumsSuffix})
		return true, nil
	}
	if !hasSum || matches || err != nil {
		return false, err
	}
	in.found(Finding{Kind: kindChecksum, Offset: p.Pos, Length: p.next - p.Pos, TID: p.TID, Text: "transaction checksum mismatch"})
	return true, nil
}

// checkMagic reports whether the file may be a FileStorage, and emits a finding if it is not.
func (in *inspection) checkMagic() (bool, error) {
	b := make([]byte, min(datafs.MagicLen, in.end))
	if err := osfile.ReadFull(in.sectors, b, 0); err != nil {
		return false, err
	}
	switch {
	case string(b) == datafs.Magic, string(b) == datafs.MagicPython2, in.sectors.isBad(0, datafs.MagicLen):
		return true, nil
	case len(b) == 0:
		in.found(Finding{Kind: kindMagic, Text: "the file is empty"})
	default:
		in.found(Finding{Kind: kindMagic, Length: datafs.MagicLen, Text: "the file does not start with a FileStorage header"})
	}
	return false, nil
}

// progressStep is the number of bytes between two calls of Progress.
const progressStep = 1 << 20

// progress reports that the given pass, counted from 0, has reached pos.
func (in *inspection) progress(pass, pos int64) {
	done := pass*in.end + pos
	if in.opts.Progress != nil && (done-in.reported >= progressStep || pos == in.end) {
		in.reported = done
		in.opts.Progress(done, in.passes*in.end)
	}
}
