// Package secretfile reads files with keys, credentials, tokens and passwords. Such a file often
// comes back from a password manager, a web page or an editor on Windows in another form.
package secretfile

import (
	"bytes"
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/zeoraid/raidstorage/internal/base/readers"
)

// maxSize exceeds any real file, including a bundle of certificates. It bounds the read of a wrong one.
const maxSize = 16 << 20

// Read returns the text of the file at path, as [Decode] and [Trim] leave it.
func Read(path string) (string, error) {
	text, err := ReadUntrimmed(path)
	return Trim(text), err
}

// ReadUntrimmed is like [Read], but keeps spaces, which may be part of a password.
func ReadUntrimmed(path string) (string, error) {
	data, err := readers.ReadFile(path, maxSize)
	return Decode(data), err
}

// Decode converts UTF-16 to UTF-8, removes a byte order mark, and ends all lines with a line feed.
func Decode(data []byte) string {
	text := string(data)
	if order := byteOrder(data); order != nil {
		units := make([]uint16, len(data)/2)
		for i := range units {
			units[i] = order.Uint16(data[2*i:])
		}
		text = string(utf16.Decode(units))
	}
	text = strings.ReplaceAll(strings.TrimPrefix(text, "\ufeff"), "\r\n", "\n")
	return strings.ReplaceAll(text, "\r", "\n")
}

// byteOrder returns the byte order of UTF-16 text, which starts with a byte order mark or an ASCII
// character. It returns nil for other data.
func byteOrder(data []byte) binary.ByteOrder {
	switch {
	case len(data) < 2:
	case bytes.HasPrefix(data, []byte{0xff, 0xfe}), data[0] != 0 && data[1] == 0:
		return binary.LittleEndian
	case bytes.HasPrefix(data, []byte{0xfe, 0xff}), data[0] == 0 && data[1] != 0:
		return binary.BigEndian
	}
	return nil
}

// Trim removes spaces and invisible characters from both ends of each line. It keeps empty lines,
// so that line numbers stay valid.
func Trim(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		lines[i] = strings.TrimFunc(line, func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) })
	}
	return strings.Join(lines, "\n")
}
