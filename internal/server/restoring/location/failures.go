package location

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"iter"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// watchedStore counts the failures of a store that may pass by themselves. The errors of package
// archive do not distinguish them from failures of the database.
type watchedStore struct {
	archive.Store
	failures *atomic.Int64
}

func (s watchedStore) note(ctx context.Context, err error) error {
	var refusal interface{ Forbidden() bool } // of package s3
	switch {
	case err == nil, err == io.EOF, errors.Is(ctx.Err(), context.Canceled):
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrExist):
	case errors.As(err, &refusal), errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS), osfile.IsFull(err):
	default:
		s.failures.Add(1)
	}
	return err
}

func (s watchedStore) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	return s.note(ctx, s.Store.Put(ctx, key, body, size))
}

func (s watchedStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	body, err := s.Store.Get(ctx, key)
	if err != nil {
		return nil, s.note(ctx, err)
	}
	return watchedBody{body, func(err error) error { return s.note(ctx, err) }}, nil
}

func (s watchedStore) List(ctx context.Context, prefix string) iter.Seq2[archive.Object, error] {
	return func(yield func(archive.Object, error) bool) {
		for o, err := range s.Store.List(ctx, prefix) {
			if !yield(o, s.note(ctx, err)) {
				return
			}
		}
	}
}

type watchedBody struct {
	io.ReadCloser
	note func(error) error
}

func (b watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	return n, b.note(err)
}
