package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

func (s *store) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := s.check(ctx, key); err != nil {
		return nil, err
	}
	d := &download{store: s, ctx: ctx, key: key}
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
	offset int64 // of the next byte
	err    error // final

	// The current request.
	start    int64
	body     io.ReadCloser
	watchdog *deadline.Watchdog
}

// open requests the object from the current offset.
func (d *download) open() error {
	s := d.store
	var opts minio.GetObjectOptions
	if d.offset > 0 {
		opts.Set("Range", fmt.Sprintf("bytes=%d-", d.offset))
	}
	ctx, watchdog := deadline.NewWatchdog(d.ctx, s.timeout)
	watchdog.Arm()
	body, info, header, err := s.client.GetObject(ctx, s.bucket, s.prefix+d.key, opts)
	watchdog.Disarm()
	if err == nil && d.offset > 0 && (info.ETag != d.etag || !strings.HasPrefix(header.Get("Content-Range"), fmt.Sprintf("bytes %d-", d.offset))) {
		body.Close()
		err = errors.New("cannot resume the download: the object has changed, or the server ignores ranges")
	}
	if err != nil {
		defer watchdog.Stop()
		return explain(err, watchdog, s.timeout)
	}
	d.etag, d.start, d.body, d.watchdog = info.ETag, d.offset, body, watchdog
	return nil
}

func (d *download) Read(p []byte) (n int, err error) {
	for n == 0 && d.err == nil && len(p) > 0 {
		d.watchdog.Arm()
		n, err = d.body.Read(p)
		d.watchdog.Disarm()
		d.offset += int64(n)
		if err == nil || err == io.EOF {
			d.err = err
			break
		}
		err = explain(err, d.watchdog, d.store.timeout)
		d.release()
		if d.offset > d.start && d.ctx.Err() == nil {
			err = d.open()
		}
		if errors.Is(err, io.ErrUnexpectedEOF) {
			// Decoders take this error for a truncated object, which would count as corruption.
			err = errors.New("the connection was closed during the download")
		}
		d.err = d.store.wrap("get", d.key, err)
	}
	return n, d.err
}

func (d *download) release() {
	d.watchdog.Stop()
	d.body.Close()
}

func (d *download) Close() error {
	d.err = fs.ErrClosed
	d.release()
	return nil
}
