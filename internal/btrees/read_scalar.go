package btrees

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"unicode/utf8"
)

// This file reads what has no parts: numbers, texts, bytes and lines.

// take reads n bytes that follow the first skip ones.
func (m *reader) take(skip, n int) ([]byte, error) {
	if n > len(m.data)-skip {
		return nil, errCut
	}
	b := m.data[skip : skip+n]
	m.data = m.data[skip+n:]
	return b, nil
}

// counted reads an argument behind its length of width bytes.
func (m *reader) counted(width int) ([]byte, error) {
	if len(m.data) < 1+width {
		return nil, errCut
	}
	n := uint64(m.data[1])
	if width == 4 {
		n = uint64(binary.LittleEndian.Uint32(m.data[1:]))
	}
	if n > uint64(len(m.data)) {
		return nil, errCut
	}
	return m.take(1+width, int(n))
}

func (m *reader) lines(n int) ([]byte, error) {
	end := 1
	for range n {
		i := bytes.IndexByte(m.data[end:], '\n')
		if i < 0 {
			return nil, errCut
		}
		end += i + 1
	}
	b, err := m.take(1, end-1)
	return bytes.TrimSuffix(b, []byte("\n")), err
}

// scalar reads a value without parts. It keeps its bytes: so it is written as it was.
func (m *reader) scalar(op byte) (*value, error) {
	start, v := m.data, &value{}
	var err error
	switch op {
	case opNone, opNewTrue, opNewFalse:
		_, err = m.take(1, 0)
		if op != opNone {
			v.kind = kindBool
		}
		if op == opNewTrue {
			v.int = 1
		}
	case opBinInt, opBinInt1, opBinInt2, opInt, opLong, opLong1, opLong4:
		err = m.integer(op, v)
	case opBinFloat:
		v.kind = kindFloat
		if v.text, err = m.take(1, 8); err == nil {
			v.float = math.Float64frombits(binary.BigEndian.Uint64(v.text))
		}
	case opShortBinBytes, opShortBinString:
		v.kind = kindBytes
		v.text, err = m.counted(1)
	case opBinBytes, opBinString, opBinUnicode:
		v.kind = kindBytes
		v.text, err = m.counted(4)
	case opGlobal:
		v.kind = kindGlobal
		v.text, err = m.lines(2)
	default:
		return nil, fmt.Errorf("value is not plain data: opcode %#x", op)
	}
	if err != nil {
		return nil, err
	}
	switch op {
	case opShortBinString, opBinString:
		v.kind = kindString
	case opBinUnicode:
		v.kind = kindText
		if !utf8.Valid(v.text) {
			return nil, errors.New("string is not valid UTF-8")
		}
	}
	v.raw = start[:len(start)-len(m.data)]
	return v, nil
}

func (m *reader) integer(op byte, v *value) (err error) {
	v.kind = kindInt
	var b []byte
	switch op {
	case opBinInt:
		if b, err = m.take(1, 4); err == nil {
			v.int = int64(int32(binary.LittleEndian.Uint32(b)))
		}
		return err
	case opBinInt1:
		if b, err = m.take(1, 1); err == nil {
			v.int = int64(b[0])
		}
		return err
	case opBinInt2:
		if b, err = m.take(1, 2); err == nil {
			v.int = int64(binary.LittleEndian.Uint16(b))
		}
		return err
	case opLong1:
		b, err = m.counted(1)
	case opLong4:
		b, err = m.counted(4)
	default:
		b, err = m.lines(1)
	}
	if err != nil {
		return err
	}
	if len(b) > maxInt {
		return errors.New("number is too long")
	}
	n := new(big.Int)
	if op == opLong1 || op == opLong4 {
		n = twosComplement(b)
	} else if v.isOldBool(op, b) {
		return nil
	} else if err := decimal(n, op, b); err != nil {
		return err
	}
	if n.IsInt64() {
		v.int = n.Int64()
	} else {
		v.big = n
	}
	return nil
}

// isOldBool reads what protocols 0 and 1 write for True and False.
func (v *value) isOldBool(op byte, b []byte) bool {
	if op != opInt || string(b) != "00" && string(b) != "01" {
		return false
	}
	v.kind, v.int = kindBool, int64(b[1]-'0')
	return true
}

func decimal(n *big.Int, op byte, b []byte) error {
	if op == opLong {
		b = bytes.TrimSuffix(b, []byte("L"))
	}
	digits := bytes.TrimPrefix(b, []byte("-"))
	if len(digits) == 0 || bytes.ContainsFunc(digits, func(r rune) bool { return r < '0' || r > '9' }) {
		return errors.New("not a number")
	}
	n.SetString(string(b), 10)
	return nil
}

// twosComplement reads a little-endian number with a sign.
func twosComplement(b []byte) *big.Int {
	b = slices.Clone(b)
	slices.Reverse(b)
	n := new(big.Int).SetBytes(b)
	if len(b) > 0 && b[0] >= 0x80 {
		n.Sub(n, new(big.Int).Lsh(big.NewInt(1), uint(8*len(b))))
	}
	return n
}
