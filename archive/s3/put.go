package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

const (
	minPartSize  = 16 << 20
	maxParts     = 10_000   // the limit of the protocol
	maxObject    = 5 << 40  // the limit of most servers
	assemblyRate = 10 << 20 // bytes per second; some servers copy all parts before they reply
	abortTimeout = 2 * time.Second
)

// Put buffers each request's body, because its checksum precedes it and a retry sends it again.
// Several servers reject the alternatives: chunked signatures and trailing checksums.
func (s *store) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	if err := s.check(ctx, key); err != nil {
		return err
	}
	if size < 0 || size > maxObject {
		return s.wrap("put", key, fmt.Errorf("unsupported object size %d", size))
	}
	if size > minPartSize {
		return s.wrap("put", key, s.putParts(ctx, s.prefix+key, body, size))
	}
	return s.wrap("put", key, s.send(ctx, body, make([]byte, size), func(ctx context.Context, data io.Reader, sum string) error {
		_, err := s.client.PutObject(ctx, s.bucket, s.prefix+key, data, size, sum, "", minio.PutObjectOptions{DisableContentSha256: true})
		return err
	}))
}

// putParts makes a multipart upload, one part at a time.
func (s *store) putParts(ctx context.Context, object string, body io.Reader, size int64) (err error) {
	var id string
	err = do(ctx, s.timeout, func(ctx context.Context, _ *deadline.Watchdog) (err error) {
		id, err = s.client.NewMultipartUpload(ctx, s.bucket, object, minio.PutObjectOptions{})
		return err
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil { // abandoned parts are invisible, but are billed
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
			defer cancel()
			_ = s.client.AbortMultipartUpload(ctx, s.bucket, object, id)
		}
	}()
	var parts []minio.CompletePart
	buffer := make([]byte, max(minPartSize, (size+maxParts-1)/maxParts))
	for left := size; left > 0; left -= int64(len(buffer)) {
		buffer = buffer[:min(left, int64(len(buffer)))]
		err := s.send(ctx, body, buffer, func(ctx context.Context, data io.Reader, sum string) error {
			number, opts := len(parts)+1, minio.PutObjectPartOptions{Md5Base64: sum, DisableContentSha256: true}
			part, err := s.client.PutObjectPart(ctx, s.bucket, object, id, number, data, int64(len(buffer)), opts)
			parts = append(parts, minio.CompletePart{PartNumber: number, ETag: part.ETag})
			return err
		})
		if err != nil {
			return err
		}
	}
	return do(ctx, s.timeout+deadline.TransferTime(size, assemblyRate), func(ctx context.Context, _ *deadline.Watchdog) error {
		_, err := s.client.CompleteMultipartUpload(ctx, s.bucket, object, id, parts, minio.PutObjectOptions{})
		return err
	})
}

// send fills buffer from body, and calls request with its contents and their Content-MD5.
func (s *store) send(ctx context.Context, body io.Reader, buffer []byte, request func(context.Context, io.Reader, string) error) error {
	// Not io.ReadFull: it drops an error that comes with the last bytes, such as a wrong checksum.
	for rest := buffer; len(rest) > 0; {
		n, err := body.Read(rest[:min(len(rest), 1<<20)])
		rest = rest[n:]
		switch {
		case err == io.EOF && len(rest) > 0:
			return io.ErrUnexpectedEOF
		case err != nil && err != io.EOF:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		}
	}
	sum := md5.Sum(buffer)
	return do(ctx, s.timeout, func(ctx context.Context, watchdog *deadline.Watchdog) error {
		data := &upload{data: bytes.NewReader(buffer), watchdog: watchdog}
		defer data.detach()
		return request(ctx, data, base64.StdEncoding.EncodeToString(sum[:]))
	})
}

// upload is a request body that counts each read as progress.
type upload struct {
	watchdog *deadline.Watchdog

	mu   sync.Mutex // the HTTP transport may still be reading after an early reply
	data *bytes.Reader
}

func (u *upload) Read(p []byte) (int, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.data.Len() > 0 {
		u.watchdog.Arm()
	}
	return u.data.Read(p)
}

func (u *upload) Seek(offset int64, whence int) (int64, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.data.Seek(offset, whence)
}

// detach ends all access to the buffer, so that it can be reused.
func (u *upload) detach() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.data.Reset(nil)
}
