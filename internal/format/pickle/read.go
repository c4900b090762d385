package pickle

import (
	"bufio"
	"bytes"
	"errors"
	"math"
)

// Read is like [Scan] for a stream. It appends the argument to dst, to which the instruction then refers. It cuts a
// string or a line to limit bytes, which must be at least 8 and at most the size of r's buffer. Errors of r, including
// io.EOF, are returned as they are.
func Read(r *bufio.Reader, dst []byte, limit int) (Instruction, []byte, error) {
	op, err := r.ReadByte()
	if err != nil {
		return Instruction{}, dst, err
	}
	format := formats[op]
	start := len(dst)
	switch format.kind {
	case fixed:
		dst, err = appendBytes(r, dst, int(format.size), limit)
	case counted:
		dst, err = appendBytes(r, dst, int(format.size), limit)
		if err == nil {
			n := min(Uint(dst[start:]), math.MaxInt)
			dst, err = appendBytes(r, dst[:start], int(n), limit)
		}
	case lines:
		dst, err = appendLine(r, dst, limit)
		if err == nil && format.size == 2 {
			dst, err = appendLine(r, append(dst, '\n'), limit)
		}
	default:
		err = ErrUnknownOpcode
	}
	return Instruction{op, start, len(dst), len(dst)}, dst, err
}

// appendBytes reads n bytes, and appends at most limit of them to dst.
func appendBytes(r *bufio.Reader, dst []byte, n, limit int) ([]byte, error) {
	kept, err := r.Peek(min(n, limit))
	if err != nil {
		return dst, err
	}
	dst = append(dst, kept...)
	_, err = r.Discard(n)
	return dst, err
}

// appendLine reads a line, and appends at most limit bytes of it to dst, without the newline.
func appendLine(r *bufio.Reader, dst []byte, limit int) ([]byte, error) {
	line, err := r.ReadSlice('\n')
	line = bytes.TrimSuffix(line, []byte("\n"))
	dst = append(dst, line[:min(len(line), limit)]...)
	for errors.Is(err, bufio.ErrBufferFull) {
		_, err = r.ReadSlice('\n')
	}
	return dst, err
}
