package logfile

import (
	"context"
	"crypto/sha256"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Digest identifies the committed bytes before end by their sums, which they must all have. It reads only the
// last block.
func (f *File) Digest(ctx context.Context, end int64) (digest [sha256.Size]byte, _ error) {
	hash, last := sha256.New(), blockStart(end)
	b := make([]byte, end-last)
	if err := osfile.ReadFull(f.Scanner(ctx), b, last); err != nil {
		return digest, err
	}
	_ = f.sums.writeWhole(hash, last) // a hash does not fail
	hash.Write(binary.BigEndian.AppendUint32(nil, blockSum{}.extend(last, b).crc))
	return [sha256.Size]byte(hash.Sum(nil)), nil
}

// AppendCopied appends bytes of another file at off. With keepStatus, a transaction begins there, and the
// file keeps its present status byte until [File.Finish].
func (f *File) AppendCopied(b []byte, off int64, keepStatus bool) error {
	f.sums.rewind(off) // an earlier attempt may have failed
	f.sums.add(b, true)
	if keepStatus {
		if err := f.WriteAhead(b[:StatusOffset], off); err != nil {
			return err
		}
		b, off = b[StatusOffset+1:], off+StatusOffset+1
	}
	return f.WriteAhead(b, off)
}

// WriteAhead writes after the committed bytes, without changing the sums.
func (f *File) WriteAhead(b []byte, off int64) error {
	f.greatestSize.Store(max(f.greatestSize.Load(), off+int64(len(b))))
	_, err := f.extend(b, off)
	return err
}
