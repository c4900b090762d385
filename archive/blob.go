package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/readers"
)

const (
	blobPrefix      = "blobs/"
	tinyBlobBytes   = 1 << 20
	smallBlobBytes  = 8 << 20 // a larger blob is streamed, not held in memory
	missingBlobHint = "restore without the missing blobs with -allow-missing-blobs"
)

type blobHash [sha256.Size]byte

// blobName is a blob's key in compact form. The suffix is random, so that a blob that is being
// collected and a new upload of the same contents are different objects (rule B6).
type blobName struct {
	hash   blobHash
	suffix [8]byte
}

func (n blobName) key() string { return fmt.Sprintf("blobs/%x/%x.%x", n.hash[:1], n.hash, n.suffix) }

func parseBlobKey(key string) (n blobName, ok bool) {
	hash, suffix, _ := strings.Cut(key[strings.LastIndexByte(key, '/')+1:], ".")
	if !isHex(hash, 2*len(n.hash)) || !isHex(suffix, 2*len(n.suffix)) {
		return n, false
	}
	hex.Decode(n.hash[:], []byte(hash))
	hex.Decode(n.suffix[:], []byte(suffix))
	return n, key == "blobs/"+hash[:2]+"/"+hash+"."+suffix
}

// name returns the blob of a validated reference that has a key.
func (r blobRef) name() blobName {
	n, _ := parseBlobKey(r.Key)
	return n
}

// at returns r with the key of another blob that has the same contents.
func (r blobRef) at(name blobName) blobRef {
	r.Key = name.key()
	return r
}

// requestWeight returns how many of the parallel requests the transfer of a blob counts as.
func requestWeight(size int64) int64 {
	if size > tinyBlobBytes {
		return largeRequest
	}
	return 1
}

// errBlobChanged is the result of a blob that does not match its reference.
var errBlobChanged = errors.New("its size or hash is wrong")

// checkedBlob returns a reader of plain that fails instead of returning the last bytes if they do
// not complete the blob ref.
func (a *Archive) checkedBlob(plain io.Reader, ref blobRef) io.Reader {
	sum, left := sha256.New(), ref.Size
	var end error
	return readerFunc(func(p []byte) (int, error) {
		if end != nil {
			return 0, end
		}
		n, err := plain.Read(p)
		sum.Write(p[:n])
		left -= int64(n)
		hasWrongSize := left < 0 || (left > 0 && err == io.EOF)
		hasWrongHash := left == 0 && !a.keys.lacksSecrets() && a.keys.blobHash(sum.Sum(nil)) != ref.name().hash
		if hasWrongSize || hasWrongHash {
			n, err = 0, errBlobChanged
		}
		end = err
		return n, err
	})
}

// openBlob streams a blob. Its errors match [ErrMissingBlob] or [ErrDamaged] if it is unusable.
func (a *Archive) openBlob(ctx context.Context, ref blobRef) (io.ReadCloser, error) {
	body, err := a.download(ctx, ref.Key)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, newError(ErrMissingBlob, missingBlobHint, "blob %s of object %.16s is missing", ref.Key, ref.OID)
	}
	if err != nil {
		return nil, err
	}
	explain := func(err error) error {
		if err = body.explain(err); errors.Is(err, ErrDamaged) {
			return &hintedError{kind: ErrDamaged, text: err.Error(), hint: missingBlobHint, key: ref.Key}
		}
		return err
	}
	plain, err := a.keys.decrypt(body)
	if err != nil {
		body.Close()
		return nil, explain(err)
	}
	plain = a.checkedBlob(plain, ref)
	return readers.WithCloser(readerFunc(func(p []byte) (int, error) {
		n, err := plain.Read(p)
		if err != nil && err != io.EOF {
			err = explain(err)
		}
		return n, err
	}), body), nil
}

func (a *Archive) readBlob(ctx context.Context, ref blobRef) ([]byte, error) {
	blob, err := a.openBlob(ctx, ref)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	data := bytes.NewBuffer(make([]byte, 0, ref.Size+bytes.MinRead))
	_, err = data.ReadFrom(blob)
	return data.Bytes(), err
}

// checkBlob downloads a blob, and fails as openBlob does.
func (a *Archive) checkBlob(ctx context.Context, ref blobRef) error {
	blob, err := a.openBlob(ctx, ref)
	if err != nil {
		return err
	}
	defer blob.Close()
	_, err = io.Copy(io.Discard, blob)
	return err
}
