package pickle

import (
	"bytes"
	"strconv"
	"strings"
	"unicode/utf8"
)

// UnescapeUnicode decodes the argument of [Unicode] into UTF-8 and reports whether it is valid.
// The argument is in Python's raw-unicode-escape encoding: Latin-1 with \u and \U escapes.
func UnescapeUnicode(line []byte) ([]byte, bool) {
	text := make([]byte, 0, len(line))
	for i := 0; i < len(line); i++ {
		digits := 0
		if line[i] == '\\' && i+1 < len(line) {
			switch line[i+1] {
			case 'u':
				digits = 4
			case 'U':
				digits = 8
			}
		}
		if digits == 0 {
			text = utf8.AppendRune(text, rune(line[i]))
			continue
		}
		if i+2+digits > len(line) {
			return nil, false
		}
		r, err := strconv.ParseUint(string(line[i+2:i+2+digits]), 16, 32)
		if err != nil || r > utf8.MaxRune {
			return nil, false
		}
		text = appendRune(text, rune(r))
		i += 1 + digits
	}
	return text, true
}

// appendRune is like utf8.AppendRune, but encodes lone surrogates as Python does.
func appendRune(text []byte, r rune) []byte {
	if r >= 0xd800 && r <= 0xdfff {
		return append(text, 0xed, byte(r>>6)&0x3f|0x80, byte(r)&0x3f|0x80)
	}
	return utf8.AppendRune(text, r)
}

// Unquote decodes the argument of [String], a Python 2 string literal, and reports whether it is
// valid.
func Unquote(line []byte) ([]byte, bool) {
	line = bytes.TrimSpace(line)
	n := len(line)
	if n < 2 || line[0] != line[n-1] || line[0] != '\'' && line[0] != '"' {
		return nil, false
	}
	line = line[1 : n-1]
	text := make([]byte, 0, len(line))
	for i := 0; i < len(line); i++ {
		if line[i] != '\\' {
			text = append(text, line[i])
			continue
		}
		if i++; i >= len(line) {
			return nil, false
		}
		if line[i] == 'x' {
			if i+2 >= len(line) {
				return nil, false
			}
			c, err := strconv.ParseUint(string(line[i+1:i+3]), 16, 8)
			if err != nil {
				return nil, false
			}
			text = append(text, byte(c))
			i += 2
			continue
		}
		at := strings.IndexByte(`\'"nrtabfv`, line[i])
		if at < 0 { // Python writes no other escapes
			return nil, false
		}
		text = append(text, "\\'\"\n\r\t\a\b\f\v"[at])
	}
	return text, true
}
