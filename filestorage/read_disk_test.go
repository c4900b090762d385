package filestorage_test

import (
	"context"
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// hangingFile blocks reads from the time that hung is set until resume is closed.
type hangingFile struct {
	filestorage.File
	hung   atomic.Bool
	resume chan struct{}
}

func (f *hangingFile) ReadAt(b []byte, off int64) (int, error) {
	if f.hung.Load() {
		<-f.resume
	}
	return f.File.ReadAt(b, off)
}

func firstError[T any](all func(func(T, error) bool)) error {
	for _, err := range all {
		if err != nil {
			return err
		}
	}
	return nil
}

// A mirror closes a backend that it has dropped, and its loads must not wait for their timeout then.
func TestCloseEndsLoadsThatWaitForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &hangingFile{resume: make(chan struct{})}
		s, err := filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{},
			func(inner filestorage.File) filestorage.File { f.File = inner; return f })
		if err != nil {
			t.Fatal(err)
		}
		put(t, s, 1, "one")
		f.hung.Store(true)
		closed := make(chan error, 1)
		time.AfterFunc(time.Second, func() { closed <- s.Close() })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := s.LoadBefore(ctx, 1, storage.MaxTID); !errors.Is(err, storage.ErrClosed) {
			t.Errorf("the load returned %v", err)
		}
		close(f.resume)
		if err := <-closed; err != nil {
			t.Error(err)
		}
	})
}

func TestReadsReturnWhileTheDiskHangs(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]func(context.Context, *filestorage.Storage) error{
		"load": func(ctx context.Context, s *filestorage.Storage) error {
			_, err := s.LoadBefore(ctx, 1, storage.MaxTID)
			return err
		},
		"history": func(ctx context.Context, s *filestorage.Storage) error {
			_, err := s.History(ctx, 1, 1)
			return err
		},
		"undo log": func(ctx context.Context, s *filestorage.Storage) error {
			_, err := s.UndoLog(ctx, 0, 1, nil)
			return err
		},
		"iteration": func(ctx context.Context, s *filestorage.Storage) error {
			return firstError(s.Iterate(ctx, 0, storage.MaxTID))
		},
		"current records": func(ctx context.Context, s *filestorage.Storage) error { return firstError(s.CurrentRecords(ctx, 0)) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &hangingFile{resume: make(chan struct{})}
				s, err := filestorage.OpenWith(openargs.With(t.Context(), func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return time.Minute } }),
					filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{}, func(inner filestorage.File) filestorage.File { f.File = inner; return f })
				if err != nil {
					t.Fatal(err)
				}
				defer s.Close()
				put(t, s, 1, "one")
				f.hung.Store(true)
				short, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				// The context ends the first read, the storage's timeout the second, and the third does not start.
				for i, want := range []time.Duration{time.Second, time.Minute, 0} {
					began, ctx := time.Now(), []context.Context{short, t.Context(), t.Context()}[i]
					if err := read(ctx, s); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != want {
						t.Errorf("read %d returned %v after %v, want a timeout after %v", i, err, time.Since(began), want)
					}
				}
				if _, err := s.LoadBefore(loadhint.Optional(t.Context()), 1, storage.MaxTID); !errors.Is(err, loadhint.ErrWouldWait) {
					t.Errorf("an optional load returned %v", err)
				}
				close(f.resume)
				synctest.Wait()
				if err := read(t.Context(), s); err != nil {
					t.Errorf("after the hang: %v", err)
				}
			})
		})
	}
}
