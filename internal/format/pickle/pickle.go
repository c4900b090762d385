// Package pickle splits Python pickles of protocols 0 to 5 into instructions and decodes their
// arguments. It executes nothing: packages zeowire, pickleref, btrees and zodb each interpret the
// instructions on their own kind of value and under their own limits.
//
// Input is untrusted. [Scan] checks every length against the input and does not allocate.
package pickle

import (
	"bytes"
	"errors"
	"math/big"
	"slices"
)

// Errors of [Scan].
var (
	ErrTruncated     = errors.New("truncated pickle")
	ErrUnknownOpcode = errors.New("unknown opcode")
)

// Instruction is an opcode and the position of its argument in the scanned data.
//
// The argument excludes a length prefix and a final newline. The argument of [Global] and [Inst]
// is both lines with the newline between them.
type Instruction struct {
	Op         byte
	Start, End int // the argument is data[Start:End]
	Next       int // offset of the next instruction
}

// Arg returns the argument within the scanned data. Appending to it does not overwrite the data.
func (in Instruction) Arg(data []byte) []byte { return data[in.Start:in.End:in.End] }

// Scan returns the instruction at data[pos].
func Scan(data []byte, pos int) (Instruction, error) {
	if pos >= len(data) {
		return Instruction{}, ErrTruncated
	}
	op, start := data[pos], pos+1
	format := formats[op]
	end := start + int(format.size)
	if end > len(data) {
		return Instruction{}, ErrTruncated
	}
	switch format.kind {
	case fixed:
		return Instruction{op, start, end, end}, nil
	case counted:
		n := Uint(data[start:end])
		if n > uint64(len(data)-end) {
			return Instruction{}, ErrTruncated
		}
		return Instruction{op, end, end + int(n), end + int(n)}, nil
	case lines:
		next := start
		for range format.size {
			n := bytes.IndexByte(data[next:], '\n')
			if n < 0 {
				return Instruction{}, ErrTruncated
			}
			next += n + 1
		}
		return Instruction{op, start, next - 1, next}, nil
	}
	return Instruction{Op: op}, ErrUnknownOpcode
}

// Uint decodes an unsigned little-endian integer of at most 8 bytes.
func Uint(arg []byte) (n uint64) {
	for i, b := range arg {
		n |= uint64(b) << (8 * i & 63)
	}
	return n
}

// BigInt decodes the argument of [Long1] and [Long4], a little-endian two's complement integer.
func BigInt(arg []byte) *big.Int {
	b := slices.Clone(arg)
	slices.Reverse(b)
	n := new(big.Int).SetBytes(b)
	if len(b) > 0 && b[0] >= 0x80 {
		n.Sub(n, new(big.Int).Lsh(big.NewInt(1), uint(8*len(b))))
	}
	return n
}
