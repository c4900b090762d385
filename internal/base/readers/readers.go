// Package readers has the small adapters for [io.Reader] that several packages need. It also marks the errors
// of temporary files, which must not count against the backend or the archive whose data they held.
package readers

import (
	"bytes"
	"context"
	"io"
	"os"
)

// WithContext returns a reader of r that fails once ctx is done. It does not interrupt a Read.
func WithContext(ctx context.Context, r io.Reader) io.Reader { return contextReader{ctx, r} }

type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}

// Tracked remembers the failure of its Reader, so that the caller of a copy or a decoder can tell
// which side has failed.
type Tracked struct {
	io.Reader
	Err error // the last error other than io.EOF
}

// Read implements [io.Reader].
func (r *Tracked) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		r.Err = err
	}
	return n, err
}

// WithCloser returns r with the Close method of c.
func WithCloser(r io.Reader, c io.Closer) io.ReadCloser {
	return struct {
		io.Reader
		io.Closer
	}{r, c}
}

// ReadFile returns at most the first limit bytes of the file at path.
func ReadFile(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

// Preloaded reads a file that is already in memory. Its calls cannot hang, so they need no timeout.
type Preloaded struct{ *bytes.Reader }

// Close implements [io.Closer].
func (Preloaded) Close() error { return nil }

// DownloadedSize returns the size of blob if it reads a complete download, and otherwise 0. Such a blob has passed the
// checks of its source, and opening it again would repeat the transfer.
func DownloadedSize(blob io.Reader) int64 {
	if download, ok := blob.(interface{ DownloadedSize() int64 }); ok {
		return download.DownloadedSize()
	}
	return 0
}

// Failed is an empty reader that ends with Err.
type Failed struct{ Err error }

// Read implements [io.Reader].
func (r Failed) Read([]byte) (int, error) { return 0, r.Err }
