// Package plaintext makes untrusted text safe to display. Class names, user names, reasons and
// errors may contain terminal escape sequences, or line breaks that forge lines. All human-readable
// output passes such text through this package. Machine-readable output keeps the exact text.
package plaintext

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Line returns s as one line of printable text. A line break or tab and the spaces after it become
// one space. Other unprintable characters are escaped as in a Go string, such as \x1b, unless
// they are part of the spelling of a word or an emoji.
func Line(s string) string {
	if !strings.ContainsFunc(s, odd) {
		return s
	}
	var b strings.Builder
	blank := true // whitespace here would be redundant
	broken := false
	var previous rune
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		switch joined := spelling(previous, s); {
		case joined > 0:
			n = joined
			b.WriteString(s[:n])
		case r == utf8.RuneError && n == 1:
			fmt.Fprintf(&b, `\x%02x`, s[0])
		case r == ' ':
			if !broken {
				b.WriteByte(' ')
			}
		case unicode.IsSpace(r):
			if !blank {
				b.WriteByte(' ')
			}
			broken = true
		case !unicode.IsPrint(r):
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		default:
			b.WriteRune(r)
		}
		blank = r == ' ' || unicode.IsSpace(r)
		broken = broken && blank
		previous, s = r, s[n:]
	}
	return strings.TrimRight(b.String(), " ")
}

const (
	nonJoiner, joiner = '\u200c', '\u200d'
	blackFlag         = '\U0001f3f4'
	// regionTags follow blackFlag in the flags of England, Scotland and Wales. Other tags stay escaped,
	// because they can hide any text.
	regionTags = "\U000e0067\U000e0062\U000e0065\U000e006e\U000e0067\U000e007f " +
		"\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f " +
		"\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f"
)

// spelling returns the number of bytes at the start of s that are invisible but affect how their
// neighbors are drawn. previous is the character before s.
func spelling(previous rune, s string) int {
	r, n := utf8.DecodeRuneInString(s)
	if r == nonJoiner || r == joiner {
		if next, _ := utf8.DecodeRuneInString(s[n:]); joins(previous) || joins(next) {
			return n
		}
	}
	if previous == blackFlag {
		for tags := range strings.SplitSeq(regionTags, " ") {
			if strings.HasPrefix(s, tags) {
				return len(tags)
			}
		}
	}
	return 0
}

// joins reports whether r is an emoji, or belongs to a script that is spelled with joiners. Elsewhere a
// joiner only makes different names look alike.
func joins(r rune) bool {
	return r != utf8.RuneError && r > unicode.MaxLatin1 && unicode.In(r, unicode.So, unicode.Arabic, unicode.Syriac, unicode.Nko, unicode.Mongolian,
		unicode.Devanagari, unicode.Bengali, unicode.Gurmukhi, unicode.Gujarati, unicode.Oriya, unicode.Tamil, unicode.Telugu,
		unicode.Kannada, unicode.Malayalam, unicode.Sinhala, unicode.Myanmar, unicode.Khmer, unicode.Tibetan) && unicode.IsPrint(r)
}

// odd reports whether Line may change r. Invalid UTF-8 arrives as RuneError.
func odd(r rune) bool { return r == utf8.RuneError || r != ' ' && !unicode.IsPrint(r) }

// JSON escapes the non-ASCII control characters that encoding/json leaves in encoded, so that it is
// safe to print on a terminal. The decoded value is unchanged.
func JSON(encoded []byte) []byte {
	if !bytes.ContainsFunc(encoded, hidden) {
		return encoded
	}
	out := make([]byte, 0, len(encoded)+16)
	for _, r := range string(encoded) {
		switch {
		case !hidden(r):
			out = utf8.AppendRune(out, r)
		case r > 0xffff: // a UTF-16 surrogate pair
			r -= 0x10000
			out = fmt.Appendf(out, `\u%04x\u%04x`, 0xd800+r>>10, 0xdc00+r&0x3ff)
		default:
			out = fmt.Appendf(out, `\u%04x`, r)
		}
	}
	return out
}

func hidden(r rune) bool { return r >= 0x7f && !unicode.IsGraphic(r) }

// Size formats a number of bytes, as in "950 bytes", "1.3 GB" or "20 GB".
func Size(n int64) string {
	units := [...]string{"bytes", "KB", "MB", "GB", "TB", "PB", "EB"}
	v, i := float64(n), 0
	for v >= 999.5 && i < len(units)-1 {
		v /= 1000
		i++
	}
	if i == 0 || v >= 9.95 {
		return fmt.Sprintf("%.0f %s", v, units[i])
	}
	return fmt.Sprintf("%.1f %s", v, units[i])
}

// Typed quotes word for a POSIX shell, if necessary.
func Typed(word string) string {
	plain := func(r rune) bool {
		return strings.ContainsRune("/._-+:@%", r) || unicode.IsLetter(r) || unicode.IsDigit(r)
	}
	if word != "" && strings.IndexFunc(word, func(r rune) bool { return !plain(r) }) < 0 {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
