package show

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// A line repeats a shared value for each of its uses, so it can be far longer than its records. Its limit grows
// with the memory of their values, from baseLine to maxLine.
const (
	baseLine      = 32 << 20
	maxLine       = 128 << 20
	linePerMemory = 8
)

var errLongLine = errors.New("the values are too large to print in one line; select a part of them with a path, such as OID/title")

// line appends a JSON object to a buffer. After an error, the line has only its heading and that error.
type line struct {
	buf            []byte
	start, heading int  // where the line starts, and its heading ends, in buf
	memory         int  // of the decoded records
	small          bool // other lines are being built, so the limits are smallRecord and smallLine
	err            error
}

// absent stands for a key or value that does not exist.
type absent struct{}

// newLine starts a line with its heading: the oid, the tid unless it is 0, and the result of
// describeTransaction, if any.
func newLine(buf []byte, oid storage.OID, tid storage.TID, transaction []byte) line {
	l := line{buf: buf, start: len(buf)}
	l.id(`{"oid":`, oid.Bytes())
	if tid != 0 {
		l.id(`,"tid":`, tid.Bytes())
	}
	l.buf = append(l.buf, transaction...)
	l.endHeading()
	return l
}

func (l *line) endHeading() {
	if l.err == nil {
		l.heading = len(l.buf)
	}
}

// free returns the number of bytes that l may still take.
func (l *line) free() int {
	limit := smallLine
	if !l.small {
		limit = max(baseLine, linePerMemory*min(l.memory, maxLine/linePerMemory))
	}
	return limit - (len(l.buf) - l.start)
}

// finish ends l, and returns its buffer.
func (p *Printer) finish(l *line) []byte {
	if l.err != nil {
		p.failed.Add(1)
		l.buf, l.start = l.buf[:l.heading], l.heading // the error has its own limit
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
		if len(s) > l.free()/len(`\u0000`) {
			l.err = errLongLine
			return
		}
		encoded, _ := json.Marshal(s) // cannot fail
		l.buf = append(l.buf, plaintext.JSON(encoded)...)
	}
}

func (l *line) list(prefix string, text ...string) {
	l.text(prefix+"[", text...)
	l.raw("]")
}

// value appends a decoded value, unless it is absent.
func (l *line) value(prefix string, value any) {
	if l.err == nil && value != (absent{}) {
		l.raw(prefix)
		l.buf, l.err = opening.Private[*zodb.Decoder]().AppendJSON(l.buf, value, l.free(), errLongLine)
	}
}

// object appends the class and the state of o.
func (l *line) object(o *zodb.Object) {
	start := len(l.buf)
	l.value("", o)
	if l.err == nil {
		l.buf[start] = ',' // its members join those of the line
		l.buf = l.buf[:len(l.buf)-1]
	}
}
