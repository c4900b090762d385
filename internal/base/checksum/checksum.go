// Package checksum encodes the checksum footer of a FileStorage transaction. The file format has no
// field for a checksum. But a transaction's extension is a pickled dictionary, and both Python 2
// and Python 3 ignore bytes after the end of a pickle. On disk, the extension therefore consists
// of:
//
//	the client's extension   or an empty dictionary, if there was none
//	zero padding             see Extend
//	the footer               mark 4, position 6, length 4, durable end 6, sum 4, flags 1
//
// The footer exists only in the file: [Strip] removes it wherever an extension is passed on.
package checksum

import (
	"bytes"
	"cmp"
	"encoding/binary"
)

const (
	mark         = "\xf5RS"
	statusPlain  = '1'
	statusPacked = 'p'
	copied       = 0x80 // flag in the status byte
	// Len is the length of a footer.
	Len       = 4 + 6 + 4 + 6 + 4 + 1
	sumOffset = 4 + 6 + 4 + 6
	// PosOffset and PosLen locate the position in a footer. A position of 0 voids the footer.
	PosOffset, PosLen = 4, 6
	// SumFromEnd is the distance from the start of the sum to the end of the footer.
	SumFromEnd = Len - sumOffset
	// sector is the unit that a disk writes atomically.
	sector = 512
	// sectorSlack is the number of bytes after a footer that share its sector. They include the
	// first record's tid.
	sectorSlack = 16
	// MaxPadding is the length of the longest padding.
	MaxPadding = Len + sectorSlack - 1
	// MaxGrowth is the most that Extend adds to an extension.
	MaxGrowth = len(empty) + Len + sectorSlack + Len
	empty     = "}." // the pickle of an empty dictionary

	flagSeal  = 0x80 // no pickle ends with such a byte, because the last one is "."
	flagEmpty = 0x40 // the client gave no extension
	flagZeros = 0x3f // mask for the length of the padding
)

// Footer is a decoded checksum footer. If the transaction's position, length or packed status differs
// from the footer's, Python has packed the file and the footer no longer applies.
type Footer struct {
	Pos    int64  // position of the transaction
	Length uint32 // low 32 bits of the length in the transaction's header
	Packed bool
	// Copied is true if the transaction came from another storage or an earlier state of the file,
	// where it may already have been damaged.
	Copied     bool
	DurableEnd int64  // end of the finished, durable prefix when the transaction was written
	Sum        uint32 // CRC-32C of the transaction, excluding its status and this field
}

// Extend returns the extension with the footer s appended; [Set] fills in the sum later. at is the
// extension's offset in the file. Padding keeps the footer in one sector with the start of the
// following data, so that if the sector is lost, the transaction is recognizably torn.
func Extend(extension []byte, at int64, s Footer) []byte {
	if in := (at + int64(cmp.Or(len(extension), len(empty)))) % sector; in >= sector-MaxPadding {
		return ExtendPadded(extension, int(sector-in), s)
	}
	return ExtendPadded(extension, 0, s)
}

// ExtendPadded is like [Extend], with a given length of the padding.
func ExtendPadded(extension []byte, zeros int, s Footer) []byte {
	flags := byte(flagSeal | zeros)
	b := make([]byte, 0, len(extension)+MaxGrowth)
	b = append(b, extension...)
	if len(extension) == 0 {
		b = append(b, empty...)
		flags |= flagEmpty
	}
	b = append(b, make([]byte, zeros+Len-1)...)
	b = append(b, flags)
	Set(b, s)
	return b
}

// Set replaces the footer at the end of b.
func Set(b []byte, s Footer) {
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

// Read returns the footer at the end of an extension, and whether there is one.
func Read(extension []byte) (Footer, bool) {
	b := extension[max(0, len(extension)-Len):]
	if len(b) < Len || b[Len-1]&flagSeal == 0 {
		return Footer{}, false
	}
	s := Footer{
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

// Strip returns the extension as the client gave it, with the damage mark if that still applies.
func Strip(extension []byte) []byte { return stripCleared(stripFooter(extension)) }

func stripFooter(extension []byte) []byte {
	if _, ok := Read(extension); !ok {
		return extension
	}
	flags := extension[len(extension)-1]
	zeros := int(flags & flagZeros)
	rest := extension[:len(extension)-Len]
	if len(rest) < zeros || len(bytes.Trim(rest[len(rest)-zeros:], "\x00")) > 0 {
		return extension // not a footer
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
