package offline

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// checkAbsent returns an error if a data file or an index file exists at path.
func checkAbsent(op, path string) error {
	for _, name := range []string{path, path + indexsaver.Suffix} {
		if _, err := os.Lstat(name); !errors.Is(err, fs.ErrNotExist) {
			return errors.Join(&storage.InvalidError{Op: op, Reason: name + " already exists"}, err)
		}
	}
	return nil
}

// inspection is the state that Check, Dump and Recover share.
type inspection struct {
	walker
	tools     Tools
	f         *logfile.Reader
	direct    *osfile.Direct
	opts      Options
	report    Report
	passes    int64            // number of times that the file is read
	reported  int64            // last value passed to Progress
	sums      datafs.Window    // reads transactions for their checksums
	data      []byte           // filled by load
	audit     Audit            // nil until useSums
	blobFiles *blobstore.Files // likewise, and without a blob directory

	pickles pickleref.Scanner
	refs    []storage.OID

	probe  datafs.Window // reads every byte, to find bad sectors
	probed int64         // end of the bytes that probe has read
	named  int64         // end of the last bad block that was reported
}

// inspect opens the file at path.
func (t Tools) inspect(path string, opts Options) (*inspection, error) {
	f, err := logfile.OpenReader(path)
	if err != nil {
		return nil, err
	}
	info := f.Info()
	if info.IsDir() {
		return nil, errors.Join(&storage.InvalidError{Op: "inspect", Reason: path + " is a directory"}, f.Close())
	}
	in := &inspection{tools: t, f: f, direct: f.Direct(), opts: opts, report: Report{Size: info.Size()}, passes: 1}
	sectors := &sectorReader{cached: f, direct: in.direct, size: info.Size()}
	if t.WrapDisk != nil {
		sectors.cached, sectors.direct = t.WrapDisk(f, false), t.WrapDisk(f, true)
	}
	in.walker = walker{
		path:    path,
		isFence: t.IsFence,
		sectors: sectors,
		w:       datafs.Window{File: sectors, End: info.Size()},
		end:     info.Size(),
		live:    opts.Live,
		found:   in.emit,
	}
	return in, nil
}

func (in *inspection) close() error {
	in.direct.Close()
	if in.audit != nil {
		_, _ = in.audit.Close(), in.blobFiles.Close() // only read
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
	if rec.Size <= datafs.MaxInspectedData {
		if err := in.load(rec, rec.Size); err != nil {
			return false, err
		}
	}
	bad := in.sectors.isBad(rec.Pos, rec.Next())
	if bad || rec.Size > datafs.MaxInspectedData || in.opts.Opaque || pickleref.Encoded(in.data) {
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
		in.found(Finding{
			Kind:   kindDamaged,
			Offset: p.Pos,
			Length: p.next - p.Pos,
			TID:    p.TID,
			Text:   "transaction was copied from one with a checksum mismatch",
		})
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

// useSums lets the inspection consult the sums.
func (in *inspection) useSums(ctx context.Context) (err error) {
	if in.audit, err = in.tools.OpenAudit(ctx, in.path, in.opts.BlobDir, in.sectors); err == nil && in.opts.BlobDir != "" {
		in.blobFiles, err = blobstore.OpenFiles(ctx, in.path, in.opts.BlobDir, in.audit.ForeignBlobSums())
	}
	return err
}

// failsSums reports whether p has bytes in a block that fails its sum for no visible reason.
func (in *inspection) failsSums(ctx context.Context, p *segment) bool {
	readable := func(rec datafs.RecordHeader) bool { // an unreadable one has its own finding
		ok, _ := in.readable(rec)
		return ok
	}
	for from := p.Pos; ; {
		off, b, found := in.audit.FirstDamaged(ctx, from, p.next)
		if !found {
			return false
		}
		from = off + logfile.BlockSize
		switch {
		case in.sectors.isBad(off, off+1):
		case b == nil:
			if isOnlyInP := p.Pos <= off && off+logfile.BlockSize <= p.next; isOnlyInP {
				return true
			}
		case !b.ShowsDamage(readable):
			suspects, _ := b.Suspects()
			if slices.ContainsFunc(suspects, func(h datafs.TxnHeader) bool { return h.Pos == p.Pos }) {
				return true
			}
		}
	}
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
