package logfile

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A file of sums has these parts, with big-endian numbers:
//
//	sumsHeader
//	a savedPartial for each block whose sum covers only its beginning
//	4 bytes for each complete block before End: its CRC-32C, or 0
//	the CRC-32C of all that precedes
//	sumsTrailer, and again the CRC-32C of all that precedes
//
// Version 0.7 writes no trailer, and ignores it.
const sumsMagic = "RSsums1\n"

type sumsHeader struct {
	Magic    [len(sumsMagic)]byte
	End      int64
	Last     storage.TID
	Partials uint32
	// Uncompared is always set if there is a trailer. Version 0.7 does not find the sums of the blobs, and
	// then starts the scrub that records them again.
	Uncompared bool
}

type sumsTrailer struct {
	Uncompared bool
	Stamp      stamp
}

// stamp identifies the state in which a file was closed. It omits the device, whose number can change at a reboot.
type stamp struct {
	Inode          uint64
	Size, Modified int64
}

func stampOf(info fs.FileInfo) stamp {
	return stamp{osfile.Inode(info), info.Size(), info.ModTime().UnixNano()}
}

// Stamp records with the sums that they describe the file as it is now, unless they are unconfirmed. The caller has
// made its last write.
func (f *File) Stamp() { f.StampAs(f.log.path) }

// StampAs is Stamp for a file that is now at path.
func (f *File) StampAs(path string) {
	info, err := os.Stat(path)
	s := f.sums
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil && !s.unconfirmed {
		s.stamp, s.revision = stampOf(info), s.revision+1
	}
}

// Unconfirmed reports whether another program may have rewritten the file since its sums were saved, because they
// had no stamp or another one (rule Q9). That lasts until Confirm, even across restarts.
func (f *File) Unconfirmed() bool {
	f.sums.mu.RLock()
	defer f.sums.mu.RUnlock()
	return f.sums.unconfirmed
}

// Confirm records that all of the file has been read with checks.
func (f *File) Confirm() {
	f.sums.mu.Lock()
	defer f.sums.mu.Unlock()
	f.sums.unconfirmed = false
}

type savedPartial struct {
	End int64
	CRC uint32
}

// SumsVersion differs between two calls if the sums have changed.
type SumsVersion struct {
	end      int64
	revision uint64
}

// SumsVersion identifies the state of the sums.
func (f *File) SumsVersion() SumsVersion {
	f.sums.mu.RLock()
	defer f.sums.mu.RUnlock()
	return SumsVersion{f.sums.committed.end, f.sums.revision}
}

// WriteSums writes the sums of the committed bytes. Commits may continue, but a truncation invalidates the result.
func (f *File) WriteSums(w io.Writer) error { return f.sums.writeTo(w) }

func (s *sums) writeTo(out io.Writer) error {
	s.mu.RLock()
	var partials []savedPartial
	for _, off := range slices.Sorted(maps.Keys(s.partial)) {
		partials = append(partials, savedPartial{off + s.partial[off].n, s.partial[off].crc})
	}
	if s.committed.sum.n > 0 {
		partials = append(partials, savedPartial{s.committed.end, s.committed.sum.crc})
	}
	h := sumsHeader{[len(sumsMagic)]byte([]byte(sumsMagic)), s.committed.end, s.last, uint32(len(partials)), true}
	trailer := sumsTrailer{s.uncompared, s.stamp}
	s.mu.RUnlock()

	hash := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	w := io.MultiWriter(out, hash)
	err := errors.Join(binary.Write(w, binary.BigEndian, h), binary.Write(w, binary.BigEndian, partials))
	if err := cmp.Or(err, s.writeWhole(w, blockStart(h.End))); err != nil {
		return err
	}
	if err := errors.Join(binary.Write(w, binary.BigEndian, hash.Sum32()), binary.Write(w, binary.BigEndian, trailer)); err != nil {
		return err
	}
	return binary.Write(w, binary.BigEndian, hash.Sum32())
}

// writeWhole writes the sums of the complete blocks before end.
func (s *sums) writeWhole(w io.Writer, end int64) (err error) {
	b := make([]byte, 0, 4*chunkBlocks)
	for off := int64(0); off < end && err == nil; {
		s.mu.RLock()
		for b = b[:0]; len(b) < cap(b) && off < end; off += BlockSize {
			b = binary.BigEndian.AppendUint32(b, s.wholeLocked(off))
		}
		s.mu.RUnlock()
		_, err = w.Write(b)
	}
	return err
}

var errDamagedSums = errors.New("the file of checksums is damaged")

// LoadSums reads what WriteSums has written. After an error, f is unchanged. It must not be in use yet.
func (f *File) LoadSums(in io.Reader) error {
	hash := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	r := io.TeeReader(bufio.NewReaderSize(in, 64<<10), hash)
	var h sumsHeader
	if err := binary.Read(r, binary.BigEndian, &h); err != nil || string(h.Magic[:]) != sumsMagic || h.End < 0 {
		return cmp.Or(err, errDamagedSums)
	}
	s := &sums{committed: mark{end: h.End}, last: h.Last, uncompared: h.Uncompared}
	for range h.Partials {
		var p savedPartial
		if err := binary.Read(r, binary.BigEndian, &p); err != nil || p.End <= 0 || p.End > h.End {
			return cmp.Or(err, errDamagedSums)
		}
		if sum := (blockSum{p.End % BlockSize, p.CRC}); p.End == h.End {
			s.committed.sum = sum
		} else {
			s.setPartialLocked(blockStart(p.End), sum)
		}
	}
	buf := make([]byte, 4*chunkBlocks)
	for off, end := int64(0), blockStart(h.End); off < end; {
		b := buf[:4*min(chunkBlocks, (end-off)/BlockSize)]
		if _, err := io.ReadFull(r, b); err != nil {
			return err
		}
		for ; len(b) > 0; b, off = b[4:], off+BlockSize {
			s.setWholeLocked(off, binary.BigEndian.Uint32(b))
		}
	}
	if err := readCRC(r, hash.Sum32()); err != nil {
		return err
	}
	s.unconfirmed = true
	var trailer sumsTrailer
	if binary.Read(r, binary.BigEndian, &trailer) == nil && readCRC(r, hash.Sum32()) == nil {
		info, err := os.Stat(f.log.path)
		s.uncompared, s.unconfirmed = trailer.Uncompared, err != nil || trailer.Stamp != stampOf(info)
	}
	maps.DeleteFunc(s.partial, func(off int64, _ blockSum) bool { return s.wholeLocked(off) != 0 }) // adopted during the save
	s.written = s.committed
	f.sums = s
	return nil
}

func readCRC(r io.Reader, want uint32) error {
	var got uint32
	if err := binary.Read(r, binary.BigEndian, &got); err != nil || got != want {
		return cmp.Or(err, errDamagedSums)
	}
	return nil
}

// PassesSaved reports whether the block at off has a sum in the file of sums that in reads, and satisfies it.
func (f *File) PassesSaved(in io.Reader, off int64) bool {
	saved := &File{log: f.log, raw: f.raw}
	if saved.LoadSums(in) != nil {
		return false
	}
	sum := saved.sums.of(off)
	b := make([]byte, sum.n)
	return sum.n >= f.sums.of(off).n && osfile.ReadFull(f.raw, b, off) == nil && sum.matches(off, b)
}

// DropSums reverses LoadSums.
func (f *File) DropSums() { f.sums = new(sums) }

// Fails reports whether the block that contains off has a sum, and whether it can be read and fails it.
func (f *File) Fails(off int64) (covered, fails bool) {
	off = blockStart(off)
	sum := f.sums.of(off)
	b := make([]byte, sum.n)
	return sum.n > 0, sum.n > 0 && osfile.ReadFull(f.raw, b, off) == nil && !sum.matches(off, b)
}
