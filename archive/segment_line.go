package archive

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"strconv"
	"unicode/utf8"
)

// decode reads a line of the metadata into an empty entry.
func (e *entry) decode(line []byte) error {
	if e.decodePlain(line) {
		return nil
	}
	*e = entry{}
	return json.Unmarshal(line, e)
}

// decodePlain decodes the usual line, which has no blobs, flags or escapes, and reports whether it was one.
// For a small transaction, package json would take longer than the writing of the restored file.
func (e *entry) decodePlain(line []byte) bool {
	if bytes.IndexByte(line, '\\') >= 0 || !utf8.Valid(line) || !bytes.HasSuffix(line, []byte("}")) {
		return false
	}
	// cut removes the next field, if it begins with start, and returns its value.
	cut := func(start, end string) (value []byte) {
		if rest, found := bytes.CutPrefix(line, []byte(start)); found {
			value, line, _ = bytes.Cut(rest, []byte(end))
		}
		return value
	}
	tidErr := e.TID.UnmarshalText(cut(`{"tid":"`, `"`))
	timeErr := e.Time.UnmarshalText(cut(`,"time":"`, `"`))
	e.Status = string(cut(`,"status":"`, `"`))
	e.User = string(cut(`,"user":"`, `"`))
	e.Description = string(cut(`,"description":"`, `"`))
	extension, extensionErr := base64.StdEncoding.AppendDecode(nil, cut(`,"extension_base64":"`, `"`))
	records, recordsErr := strconv.Atoi(string(cut(`,"records":`, `,`)))
	size, sizeErr := strconv.ParseInt(string(cut(`"bytes":`, `}`)), 10, 64)
	e.ExtensionBase64 = extension
	e.Records = records
	e.Bytes = size
	return len(line) == 0 && errors.Join(tidErr, timeErr, extensionErr, recordsErr, sizeErr) == nil
}
