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
	last := blockStart(end)
	b := make([]byte, end-last)
	if err := osfile.ReadFull(f.Scanner(ctx), b, last); err != nil {
		return digest, err
	}
	return f.sums.digest(last, blockSum{}.extend(last, b)), nil
}

// digest hashes the sums of the blocks before off, and last.
func (s *sums) digest(off int64, last blockSum) [sha256.Size]byte {
	hash := sha256.New()
	_ = s.writeWhole(hash, off) // a hash does not fail
	hash.Write(binary.BigEndian.AppendUint32(nil, last.crc))
	return [sha256.Size]byte(hash.Sum(nil))
}

// Digester computes [File.Digest] from the bytes of a file.
type Digester struct{ sums sums }

// NewDigester returns a digester that has received the magic.
func NewDigester() *Digester {
	d := new(Digester)
	d.Add([]byte(Magic))
	return d
}

// Add appends b.
func (d *Digester) Add(b []byte) { d.sums.add(b, false) }

// Sum returns the digest of the bytes so far.
func (d *Digester) Sum() [sha256.Size]byte {
	return d.sums.digest(blockStart(d.sums.written.end), d.sums.written.sum)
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
