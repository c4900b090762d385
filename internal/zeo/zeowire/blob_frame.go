package zeowire

import (
	"encoding/binary"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// BlobChunkFrame returns the parts of the frame of a receiveBlobChunk call that precede and follow its size bytes of
// contents. The caller can thus send contents that it does not have in memory.
func BlobChunkFrame(enc Encoding, oid storage.OID, serial storage.TID, size int) (head, tail []byte, err error) {
	empty := Writer{Encoding: enc}
	if err := empty.Message(AsyncCall(ReceiveBlobChunk, OID(oid), TID(serial), Bytes(nil))); err != nil {
		return nil, nil, err
	}
	appendLength := appendMsgpackBytesHeader
	if enc != Msgpack {
		appendLength, tail = appendPickleBytesHeader, []byte{pickle.Tuple3, pickle.Tuple, pickle.Stop}
	}
	if enc == Pickle2 {
		appendLength = appendPickleStrHeader
	}
	beforeLength := empty.Len() - len(tail) - len(appendLength(nil, 0))
	head = appendLength(slices.Clip(empty.Bytes()[:beforeLength]), size)
	length := int64(len(head)+len(tail)-frameHeader) + int64(size)
	if length > maxFrameLength {
		return nil, nil, &FrameError{Length: length, Limit: maxFrameLength}
	}
	binary.BigEndian.PutUint32(head, uint32(length))
	return head, tail, nil
}
