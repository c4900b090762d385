package zodb

import (
	"encoding/base64"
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
	e.raw(`{"@b":"`)
	e.out = base64.StdEncoding.AppendEncode(e.out, []byte(s))
	e.raw(`"}`)
}

// text writes s as a string, or as bytes if it is not UTF-8.
func (e *encoder) text(s string) {
	out := append(e.out, '"')
	copied := 0
	for i := 0; i < len(s); {
		if c := s[i]; c >= ' ' && c <= '~' && c != '"' && c != '\\' {
			i++
			continue
		}
		r, size := utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError && size == 1 {
			e.bytes(s)
			return
		}
		if r < utf8.RuneSelf || controlsDisplay(r) {
			out = appendEscape(append(out, s[copied:i]...), r)
			copied = i + size
		}
		i += size
	}
	e.out = append(append(out, s[copied:]...), '"')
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
