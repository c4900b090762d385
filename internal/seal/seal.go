// Package seal has the checksum that a transaction of a FileStorage carries. The format
// has no place for one. But the extension of a transaction is a pickled dictionary, and whoever
// reads a pickle takes no notice of what follows its end: neither Python 2 nor Python 3 does. So
// the extension is, on the disk,
//
//	what the client gave     or an empty dictionary, if it gave nothing
//	zeros                    see Extend
//	mark 4, position 6, length 4, solid 6, sum 4, flags 1
//
// and the seal is its last line.
//
// Nobody but the file shows it: [Strip] removes it wherever an extension is handed on.
package seal

import (
	"bytes"
	"encoding/binary"
)

const (
	mark         = "\xf5RS"
	statusPlain  = '1'
	statusPacked = 'p'
	copied       = 0x80 // added to the status
	// Len is the length of a seal.
	Len       = 4 + 6 + 4 + 6 + 4 + 1
	sumOffset = 4 + 6 + 4 + 6
	// PosOffset and PosLen are where a seal has the position. One of 0 makes it void.
	PosOffset, PosLen = 4, 6
	// SumFromEnd is how far before the end of a header the sum begins.
	SumFromEnd = Len - sumOffset
	// sector is what a disk writes as a whole, or not at all.
	sector = 512
	// sectorSlack are the bytes behind a seal that are in its sector: a record has its tid there.
	sectorSlack = 16
	// MaxGrowth is how much longer than the client's an extension becomes at most.
	MaxGrowth = len(empty) + Len + sectorSlack + Len
	empty     = "}." // the pickle of an empty dictionary

	flagSeal  = 0x80 // no pickle ends with such a byte: the last one is "."
	flagEmpty = 0x40 // the client gave no extension
	flagZeros = 0x3f // how many zeros there are
)

// Seal is what the checksum covers, and what was known when it was written. If the transaction lies
// elsewhere, has another length, or has been packed since, then Python has packed the file, and
// the seal tells nothing.
type Seal struct {
	Pos    int64  // where the transaction begins
	Length uint32 // of the transaction, as its header has it; the low 32 bits
	Packed bool
	// Copied says that the transaction came from another storage, or from an earlier state of the file, and
	// may have been damaged there.
	Copied     bool
	DurableEnd int64  // all before it in the file was finished and durable when the transaction was written
	Sum        uint32 // of the transaction without its status and without the sum
}

// Extend returns the extension with a seal whose sum is to come, see SetSum. The extension begins at
// the position at of the file. The seal lies in one sector, together with the beginning of what
// follows it: if the disk has lost it, that is lost, too, and the transaction is seen to be torn.
func Extend(extension []byte, at int64, s Seal) []byte {
	flags := byte(flagSeal)
	b := make([]byte, 0, len(extension)+MaxGrowth)
	b = append(b, extension...)
	if len(extension) == 0 {
		b = append(b, empty...)
		flags |= flagEmpty
	}
	if in := (at + int64(len(b))) % sector; in > sector-Len-sectorSlack {
		zeros := sector - in
		b = append(b, make([]byte, zeros)...)
		flags |= byte(zeros)
	}
	b = append(b, make([]byte, Len-1)...)
	b = append(b, flags)
	Set(b, s)
	return b
}

// Set replaces the seal at the end of b.
func Set(b []byte, s Seal) {
	to := b[len(b)-Len : len(b)-1 : len(b)-1]
	status := byte(statusPlain)
	if s.Packed {
		status = statusPacked
	}
	if s.Copied {
		status |= copied
	}
	to = append(append(to[:0], mark...), status)
	to = append(to, uint48(s.Pos)...)
	to = binary.BigEndian.AppendUint32(to, s.Length)
	to = append(to, uint48(s.DurableEnd)...)
	binary.BigEndian.AppendUint32(to, s.Sum)
}

func uint48(n int64) []byte { return binary.BigEndian.AppendUint64(nil, uint64(n))[2:] }

// Read returns the seal at the end of an extension, false if there is none.
func Read(extension []byte) (Seal, bool) {
	b := extension[max(0, len(extension)-Len):]
	if len(b) < Len || b[Len-1]&flagSeal == 0 {
		return Seal{}, false
	}
	s := Seal{
		Pos:        int64(binary.BigEndian.Uint64(b[2:]) & (1<<48 - 1)),
		Length:     binary.BigEndian.Uint32(b[10:]),
		DurableEnd: int64(binary.BigEndian.Uint64(b[12:]) & (1<<48 - 1)),
		Sum:        binary.BigEndian.Uint32(b[sumOffset:]),
		Copied:     b[len(mark)]&copied != 0,
	}
	status := b[len(mark)] &^ copied
	s.Packed = status == statusPacked
	return s, string(b[:len(mark)]) == mark && (s.Packed || status == statusPlain)
}

// Strip returns the extension as the client gave it.
func Strip(extension []byte) []byte {
	if _, ok := Read(extension); !ok {
		return extension
	}
	flags := extension[len(extension)-1]
	zeros := int(flags & flagZeros)
	rest := extension[:len(extension)-Len]
	if len(rest) < zeros || len(bytes.Trim(rest[len(rest)-zeros:], "\x00")) > 0 {
		return extension // not one of ours
	}
	rest = rest[:len(rest)-zeros]
	if flags&flagEmpty != 0 {
		if string(rest) != empty {
			return extension
		}
		return nil
	}
	return rest[:len(rest):len(rest)]
}
