package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"sync"

	"github.com/minio/minio-go/v7"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
)

const maxObject = 5 << 40 // the limit of most servers

// Put buffers each request's body, because its checksum precedes it and a retry sends it again.
// Several servers reject the alternatives: chunked signatures and trailing checksums.
func (s *store) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	if err := s.check(ctx, key); err != nil {
		return err
	}
	if size < 0 || size > maxObject {
		return s.wrap("put", key, fmt.Errorf("unsupported object size %d", size))
	}
	s.abortAbandoned(ctx)
	if size > minPartSize {
		return s.wrap("put", key, s.putParts(ctx, s.prefix+key, body, size))
	}
	buffer := make([]byte, size)
	sum, err := fill(ctx, buffer, body)
	if err == nil {
		err = do(ctx, s.timeout, sending(buffer, func(ctx context.Context, data io.Reader) error {
			_, err := s.client.PutObject(ctx, s.bucket, s.prefix+key, data, size, sum, "", minio.PutObjectOptions{DisableContentSha256: true})
			return err
		}))
	}
	return s.wrap("put", key, err)
}

// fill fills buffer from body, and returns its Content-MD5.
func fill(ctx context.Context, buffer []byte, body io.Reader) (string, error) {
	// Not io.ReadFull: it drops an error that comes with the last bytes, such as a wrong checksum.
	for rest := buffer; len(rest) > 0; {
		n, err := body.Read(rest[:min(len(rest), 1<<20)])
		rest = rest[n:]
		switch {
		case err == io.EOF && len(rest) > 0:
			return "", io.ErrUnexpectedEOF
		case err != nil && err != io.EOF:
			return "", err
		case ctx.Err() != nil:
			return "", ctx.Err()
		}
	}
	sum := md5.Sum(buffer)
	return base64.StdEncoding.EncodeToString(sum[:]), nil
}

// sending returns a request that calls send with buffer as its body.
func sending(buffer []byte, send func(context.Context, io.Reader) error) request {
	return func(ctx context.Context, watchdog *deadline.Watchdog) error {
		data := &upload{data: bytes.NewReader(buffer), watchdog: watchdog}
		defer data.detach()
		return send(ctx, data)
	}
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
