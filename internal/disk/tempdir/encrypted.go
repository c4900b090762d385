package tempdir

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"io"
	"slices"
)

// encryptStep bounds the buffer in which a write is encrypted.
const encryptStep = 256 << 10

// RandomAccess is the part of a file that [Encrypt] uses.
type RandomAccess interface {
	io.ReaderAt
	io.WriterAt
}

// Encrypted reads and writes a temporary file with a random key that exists only in memory, so that spooled records
// cannot be recovered from the disk. It uses AES in counter mode, which keeps sizes and offsets, and detects no damage.
// Reads are safe for concurrent use, and writes are not.
type Encrypted struct {
	file  RandomAccess
	block cipher.Block
	buf   []byte // reused by WriteAt, which must not modify its argument
}

// Encrypt returns an encrypted view of an empty file. The caller still closes the file.
func Encrypt(file RandomAccess) *Encrypted {
	key := make([]byte, 32)
	rand.Read(key)
	block, _ := aes.NewCipher(key) // fails only for a wrong key size
	return &Encrypted{file: file, block: block}
}

// WriteAt implements [io.WriterAt]. Only a failed write may be overwritten, because an offset always has the same key stream.
func (e *Encrypted) WriteAt(p []byte, off int64) (n int, _ error) {
	stream := e.streamAt(off)
	for part := range slices.Chunk(p, encryptStep) {
		e.buf = slices.Grow(e.buf[:0], len(part))[:len(part)]
		stream.XORKeyStream(e.buf, part)
		written, err := e.file.WriteAt(e.buf, off+int64(n))
		n += written
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// ReadAt implements [io.ReaderAt].
func (e *Encrypted) ReadAt(p []byte, off int64) (int, error) {
	n, err := e.file.ReadAt(p, off)
	e.streamAt(off).XORKeyStream(p[:n], p[:n])
	return n, err
}

// streamAt returns the key stream from the offset off on. The counter starts at zero, because each file has its own key.
func (e *Encrypted) streamAt(off int64) cipher.Stream {
	var counter [aes.BlockSize]byte
	binary.BigEndian.PutUint64(counter[8:], uint64(off/aes.BlockSize))
	stream := cipher.NewCTR(e.block, counter[:])
	skipped := make([]byte, off%aes.BlockSize)
	stream.XORKeyStream(skipped, skipped)
	return stream
}
