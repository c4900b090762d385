package zodb

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"math"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

func (e *encoder) float(f float64) {
	switch size := math.Abs(f); {
	case math.IsNaN(f):
		e.marked("@float", "nan")
	case math.IsInf(f, 1):
		e.marked("@float", "inf")
	case math.IsInf(f, -1):
		e.marked("@float", "-inf")
	case size >= 1e16 || size != 0 && size < 1e-4: // as Python's repr
		e.out = strconv.AppendFloat(e.out, f, 'e', -1, 64)
	default:
		e.out = strconv.AppendFloat(e.out, f, 'f', -1, 64)
		if f == math.Trunc(f) {
			e.raw(".0")
		}
	}
}

func (e *encoder) bytes(s string) {
	if !e.fits(base64.StdEncoding.EncodedLen(len(s))) {
		return
	}
	e.raw(`{"@b":"`)
	e.out = base64.StdEncoding.AppendEncode(e.out, []byte(s))
	e.raw(`"}`)
}

// text writes s as a string, or as bytes if it is not UTF-8.
func (e *encoder) text(s string) {
	start := len(e.out)
	e.raw(`"`)
	if !e.escaped(s) {
		e.out = e.out[:start]
		e.bytes(s)
		return
	}
	e.raw(`"`)
}

// dotted is like text for "module.name", which it need not allocate.
func (e *encoder) dotted(c Class) {
	start := len(e.out)
	e.raw(`"`)
	if !e.escaped(c.Module) || !e.escaped(".") || !e.escaped(c.Name) {
		e.out = e.out[:start]
		e.bytes(c.Module + "." + c.Name)
		return
	}
	e.raw(`"`)
}

// escaped writes the contents of a string. It stops and reports false if s is not UTF-8.
func (e *encoder) escaped(s string) bool {
	for e.fits(len(s)) {
		n := plainPrefix(s)
		e.raw(s[:n])
		if n == len(s) {
			return true
		}
		r, size := utf8.DecodeRuneInString(s[n:])
		switch {
		case r == utf8.RuneError && size == 1:
			return false
		case r < utf8.RuneSelf || controlsDisplay(r):
			e.out = appendEscape(e.out, r)
		default:
			e.raw(s[n : n+size])
		}
		s = s[n+size:]
	}
	return true
}

// plainPrefix returns the number of leading bytes that are printable ASCII and need no escape.
func plainPrefix(s string) (n int) {
	const each = 0x0101010101010101
	for ; n+8 <= len(s); n += 8 {
		// Each term sets the high bit of a byte if the word has a byte of its kind.
		word := binary.LittleEndian.Uint64([]byte(s[n : n+8]))
		control := word - each*' '
		aboveTilde := word | (word + each)
		quote := (word ^ each*'"') - each
		backslash := (word ^ each*'\\') - each
		if (control|aboveTilde|quote|backslash)&(each*0x80) != 0 {
			break
		}
	}
	for n < len(s) && s[n] >= ' ' && s[n] <= '~' && s[n] != '"' && s[n] != '\\' {
		n++
	}
	return n
}

// controlsDisplay reports whether r can command a terminal, break a line or reorder text.
func controlsDisplay(r rune) bool {
	const lineSeparator, paragraphSeparator = 0x2028, 0x2029
	return unicode.IsControl(r) || r == lineSeparator || r == paragraphSeparator || unicode.Is(unicode.Bidi_Control, r)
}

// appendEscape escapes r, which must have at most 16 bits.
func appendEscape(out []byte, r rune) []byte {
	if i := strings.IndexRune("\"\\\n\r\t", r); i >= 0 {
		return append(out, '\\', `"\nrt`[i])
	}
	return hex.AppendEncode(append(out, '\\', 'u'), []byte{byte(r >> 8), byte(r)})
}
