package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strconv"
	"strings"

	"github.com/minio/minio-go/v7"
)

func (s *store) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := s.check(ctx, key); err != nil {
		return nil, err
	}
	d := &download{store: s, ctx: ctx, key: key, size: -1}
	if err := d.open(); err != nil {
		return nil, s.wrap("get", key, err)
	}
	return d, nil
}

// download reads an object, and resumes after a broken connection for as long as each request
// delivers something. Servers close a connection while its reader is busy with other objects.
type download struct {
	store *store
	ctx   context.Context // of Get, which also applies to reading
	key   string

	etag   string
	size   int64 // negative if unknown
	offset int64 // of the next byte
	err    error // final

	// The current request.
	start   int64
	resumed bool
	body    io.ReadCloser
	call    *call
}

// open requests the object from the current offset.
func (d *download) open() error {
	s := d.store
	var opts minio.GetObjectOptions
	resuming := d.body != nil
	if resuming {
		opts.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
	}
	c := newCall(d.ctx, s.timeout)
	body, info, header, err := s.client.GetObject(c.ctx, s.bucket, s.prefix+d.key, opts)
	c.Disarm()
	startsAtOffset := strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset))
	if err == nil && resuming && (info.ETag != d.etag || !startsAtOffset) {
		body.Close()
		err = errors.New("cannot resume the download: the object has changed, or the server ignores ranges")
	}
	if err != nil {
		defer c.end()
		return c.explain(err)
	}
	if _, total, ok := strings.Cut(header.Get("Content-Range"), "/"); ok {
		if size, err := strconv.ParseInt(total, 10, 64); err == nil {
			d.size = size
		}
	} else {
		d.size = info.Size
	}
	d.resumed = resuming
	d.etag = info.ETag
	d.start = d.offset
	d.body = body
	d.call = c
	return nil
}

func (d *download) Read(p []byte) (n int, err error) {
	for n == 0 && d.err == nil && len(p) > 0 {
		d.call.Arm()
		n, err = d.body.Read(p)
		d.call.Disarm()
		d.offset += int64(n)
		switch {
		case err == nil:
		case d.offset == d.size, err == io.EOF && d.size < 0:
			d.err = io.EOF
		default:
			d.err = d.resume(err)
		}
	}
	return n, d.err
}

// resume continues after the current request has ended early with cause. It returns io.EOF if the
// server confirms that nothing is missing.
func (d *download) resume(cause error) error {
	err := d.call.explain(cause)
	d.release()
	unconfirmed := cause == errUnconfirmedEnd
	if (d.offset > d.start || unconfirmed && !d.resumed) && d.ctx.Err() == nil {
		err = d.open()
	}
	if unconfirmed && minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return io.EOF
	}
	return d.store.wrap("get", d.key, err)
}

func (d *download) release() {
	d.call.end()
	d.body.Close()
}

func (d *download) Close() error {
	d.err = fs.ErrClosed
	d.release()
	return nil
}
