package pickleref

import (
	"bytes"
	"errors"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// CodecMark begins every record that was written through raidstorage.WithCodec. It follows the convention of ZODB's
// wrappers, so the record is [Encoded], and no unpickler accepts it. It is long enough that no other program's
// record begins with it by chance.
const CodecMark = ".rs1\xc0\xde\xc5\x8f"

// HasCodecMark reports whether record begins with [CodecMark].
func HasCodecMark(record []byte) bool { return bytes.HasPrefix(record, []byte(CodecMark)) }

// errNoCodec keeps a [Finder] from searching a ciphertext, in which it might just find no references.
var errNoCodec = errors.New("the record was written through a codec that this storage does not have")

// A Decoder returns the original of a stored record. It neither modifies nor retains its argument.
type Decoder func(stored []byte) ([]byte, error)

// CodecLink is embedded in a storage that collects garbage, so that a codec above it can give it a [Decoder]. Its only
// method is unexported, so it is no part of the storage's API.
type CodecLink struct{ decode atomic.Pointer[Decoder] }

func (l *CodecLink) codecLink() *CodecLink { return l }

// SetDecoder gives decode to s if that embeds a [CodecLink], and reports whether it does.
func SetDecoder(s storage.Storage, decode Decoder) bool {
	linked, ok := s.(interface{ codecLink() *CodecLink })
	if ok {
		linked.codecLink().decode.Store(&decode)
	}
	return ok
}

// Decode returns the original of a stored record of l's storage, or the record itself if l has no decoder. It converts a
// panic to an error, like [Finder.Find].
func Decode(l *CodecLink, stored []byte) (record []byte, err error) {
	decode := l.decode.Load()
	if decode == nil {
		return stored, nil
	}
	defer recoverTo(&err)
	return (*decode)(stored)
}
