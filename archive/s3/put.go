package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"

	"github.com/minio/minio-go/v7"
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
	put := s.putWhole
	if size > minPartSize {
		put = s.putParts
	}
	sum := crc32.NewIEEE()
	body = io.TeeReader(io.LimitReader(body, size), sum)
	err := put(ctx, s.prefix+key, body, size)
	if err == nil || isOutage(err) {
		return s.wrap("put", key, err)
	}
	// A write-once bucket refuses to repeat an upload whose reply was lost. Providers use various codes
	// for that, some of which also mean a lack of permission, so only the contents can decide.
	stored, storedSize, readErr := s.checksum(ctx, key)
	if readErr == nil && storedSize == size {
		if _, readErr = io.Copy(io.Discard, body); readErr == nil && stored == sum.Sum32() {
			err = fs.ErrExist
		}
	}
	return s.wrap("put", key, err)
}

// checksum downloads an object, and returns its CRC and its size.
func (s *store) checksum(ctx context.Context, key string) (uint32, int64, error) {
	body, err := s.Get(ctx, key)
	if err != nil {
		return 0, 0, err
	}
	defer body.Close()
	sum := crc32.NewIEEE()
	size, err := io.Copy(sum, body)
	return sum.Sum32(), size, err
}

// putWhole uploads an object in one request.
func (s *store) putWhole(ctx context.Context, object string, body io.Reader, size int64) error {
	buffer := make([]byte, size)
	sum, err := fill(ctx, buffer, body)
	if err != nil {
		return err
	}
	return do(ctx, s.timeout, sending(buffer, func(ctx context.Context, data io.Reader) error {
		_, err := s.client.PutObject(ctx, s.bucket, object, data, size, sum, "", minio.PutObjectOptions{DisableContentSha256: true})
		return err
	}))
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
	return func(ctx context.Context, c *call) error {
		c.data = buffer
		return send(ctx, bytes.NewReader(buffer))
	}
}
