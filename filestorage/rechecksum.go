package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Rechecksum copies the FileStorage at path to fresh, which must not exist, recomputes the
// checksums that do not match, and returns their number. Use it for files that another tool
// has rewritten, such as a file converted to RelStorage and back. No other byte changes, so
// the copy uses the same blob directory. The original is not modified.
//
// The new checksums are marked as belonging to copied transactions: they detect later changes,
// but verification does not accept them as evidence of what was committed.
//
// Rechecksum first runs [Check]. If the transactions have problems other than checksum
// mismatches, it passes them to opts.Found and returns a [*storage.InvalidError]; use
// [Recover] for such a file. It returns a [*LockedError] if a [Storage] has the file open for
// writing. After an error, fresh does not exist.
func Rechecksum(ctx context.Context, path, fresh string, opts InspectOptions) (recomputed int64, err error) {
	if err := checkAbsent("rechecksum", fresh); err != nil {
		return 0, err
	}
	f, err := logfile.OpenReader(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.ExcludeWriters(); err != nil { // the copy would lack later commits
		return 0, publicLockError(err)
	}
	wrong, size, err := wrongChecksums(ctx, path, opts)
	if err != nil {
		return 0, err
	}
	out, err := osfile.CreateLike(fresh, os.O_RDWR|os.O_EXCL, path)
	if err != nil {
		return 0, err
	}
	err = copyWithChecksums(ctx, out, f, size, wrong)
	if err = errors.Join(err, out.Close()); err == nil {
		err = osfile.SyncParent(fresh)
	}
	if err != nil {
		return 0, errors.Join(err, os.Remove(fresh))
	}
	return int64(len(wrong)), nil
}

// wrongChecksums returns the offsets of the transactions with a wrong checksum and the size of the
// file, or an error if the file has other damage.
func wrongChecksums(ctx context.Context, path string, opts InspectOptions) (offsets []int64, size int64, err error) {
	damage := 0
	found := func(f Finding) {
		switch {
		case f.Kind == kindChecksum:
			offsets = append(offsets, f.Offset)
		case f.Warning, f.Kind == kindIndex, f.Kind == kindDangling: // the log itself is well-formed
		default:
			if damage++; opts.Found != nil {
				opts.Found(f)
			}
		}
	}
	// With Live, an unfinished last transaction is copied unchanged, and the next Open removes it.
	report, err := Check(ctx, path, InspectOptions{Found: found, Progress: opts.Progress, Opaque: opts.Opaque, Live: true})
	if err != nil {
		return nil, 0, err
	}
	if damage > 0 {
		return nil, 0, &storage.InvalidError{Op: "rechecksum",
			Reason: fmt.Sprintf(`%s has %d finding(s) other than checksum mismatches; to copy the readable data, run: %s`, path, damage, cmdline.Salvage("recover", path))}
	}
	return offsets, report.Size, nil
}

// copyWithChecksums makes out a durable copy of in, with new checksums for the transactions at offsets.
func copyWithChecksums(ctx context.Context, out *os.File, in io.ReaderAt, size int64, offsets []int64) error {
	const piece = 16 << 20
	for left := size; left > 0; left -= piece {
		if err := ctx.Err(); err != nil {
			return err
		}
		if _, err := io.CopyN(out, io.NewSectionReader(in, size-left, left), min(left, piece)); err != nil {
			return err
		}
	}
	w := datafs.Window{File: in, End: size}
	for _, pos := range offsets {
		if err := ctx.Err(); err != nil {
			return err
		}
		h, bad, err := w.Header(pos)
		if bad != nil {
			return bad
		}
		if err != nil {
			return err
		}
		header, sum, err := w.HeaderAndSum(h)
		if err != nil {
			return err
		}
		found, _ := checksum.Read(header)
		found.Copied = true
		datafs.WriteFooter(header, found, sum)
		if _, err := out.WriteAt(header, pos); err != nil {
			return err
		}
	}
	return out.Sync()
}
