package show

import (
	"encoding/hex"
	"encoding/json"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// line appends a JSON object to a buffer. After an error, the line has only its heading and that error.
type line struct {
	buf     []byte
	heading int // where the heading ends in buf
	err     error
}

// newLine starts a line with its heading: the oid, the tid unless it is 0, and the result of
// describeTransaction, if any.
func newLine(buf []byte, oid storage.OID, tid storage.TID, transaction []byte) line {
	l := line{buf: buf}
	l.id(`{"oid":`, oid.Bytes())
	if tid != 0 {
		l.id(`,"tid":`, tid.Bytes())
	}
	l.buf = append(l.buf, transaction...)
	l.heading = len(l.buf)
	return l
}

// finish ends l, and returns its buffer.
func (p *Printer) finish(l *line) []byte {
	if l.err != nil {
		p.failed.Add(1)
		l.buf = l.buf[:l.heading]
		l.text(`,"error":`, l.err.Error())
	}
	return append(l.buf, "}\n"...)
}

// maxMetaText bounds the user and the description, which every line of a transaction repeats.
const maxMetaText = 1000

// describeTransaction returns the members that the lines of a transaction share.
func describeTransaction(m storage.Meta) []byte {
	shorten := func(text []byte) string {
		if len(text) > maxMetaText {
			return strings.ToValidUTF8(string(text[:maxMetaText]), "") + "..."
		}
		return string(text)
	}
	var l line
	l.text(`,"time":`, m.TID.Time().UTC().Format(time.RFC3339Nano))
	l.text(`,"user":`, shorten(m.User))
	l.text(`,"description":`, shorten(m.Description))
	return l.buf
}

func (l *line) raw(text string) { l.buf = append(l.buf, text...) }

func (l *line) id(prefix string, id [8]byte) {
	l.raw(prefix)
	l.raw(`"`)
	l.buf = hex.AppendEncode(l.buf, id[:])
	l.raw(`"`)
}

// text appends strings as JSON strings, even if they are not UTF-8.
func (l *line) text(prefix string, text ...string) {
	l.raw(prefix)
	for i, s := range text {
		if i > 0 {
			l.raw(",")
		}
		encoded, _ := json.Marshal(s) // cannot fail
		l.buf = append(l.buf, plaintext.JSON(encoded)...)
	}
}

func (l *line) list(prefix string, text ...string) {
	l.text(prefix+"[", text...)
	l.raw("]")
}

// encoded appends a value that is JSON already, unless it is empty.
func (l *line) encoded(prefix, value string) {
	if value != "" {
		l.raw(prefix)
		l.raw(value)
	}
}

// encode returns the JSON of a decoded value.
func (l *line) encode(value any) string {
	if l.err != nil {
		return ""
	}
	var encoded []byte
	encoded, l.err = zodb.AppendJSON(nil, value)
	return string(encoded)
}

// object appends the class and the state of o.
func (l *line) object(o *zodb.Object) {
	start := len(l.buf)
	buf, err := zodb.AppendJSON(l.buf, o)
	if l.err = err; err == nil {
		buf[start] = ',' // its members join those of the line
		l.buf = buf[:len(buf)-1]
	}
}
