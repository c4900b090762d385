package archive

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	storeTimeout     = 10 * time.Minute // without progress
	parallelRequests = 48
	// largeRequest is how many of the parallel requests the transfer of a blob counts as, if it has
	// more than tinyBlobBytes. That bounds the memory at 64 MB.
	largeRequest = 6
)

// timedStore cancels a call to a store that makes no progress. Reads also extend the deadline of a
// caller that has one.
type timedStore struct{ Store }

func (s timedStore) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	ctx, dog := deadline.NewWatchdog(ctx, storeTimeout)
	defer dog.Stop()
	dog.Arm()
	return timedOut(dog, s.Store.Put(ctx, key, readerFunc(func(p []byte) (int, error) {
		dog.Arm()
		return body.Read(p)
	}), size))
}

func (s timedStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	ctx, dog := deadline.NewWatchdog(ctx, storeTimeout)
	dog.Arm()
	body, err := s.Store.Get(ctx, key)
	if err != nil {
		defer dog.Stop()
		return nil, timedOut(dog, err)
	}
	dog.Disarm()
	deadline.ProgressOf(ctx).Report(0)
	return readers.WithCloser(readerFunc(func(p []byte) (int, error) {
		dog.Arm()
		defer dog.Disarm()
		n, err := body.Read(p)
		return n, timedOut(dog, err)
	}), closerFunc(func() error {
		defer dog.Stop()
		return body.Close()
	})), nil
}

func (s timedStore) List(ctx context.Context, prefix string) iter.Seq2[Object, error] {
	objects := deadline.Iterate(ctx, deadline.Policy{Timeout: storeTimeout}, func(ctx context.Context) iter.Seq2[Object, error] {
		return s.Store.List(ctx, prefix)
	})
	return func(yield func(Object, error) bool) {
		progress := deadline.ProgressOf(ctx)
		for o, err := range objects {
			progress.Report(0)
			if !yield(o, err) {
				return
			}
		}
	}
}

func (s timedStore) Delete(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	return s.Store.Delete(ctx, key)
}

func timedOut(dog *deadline.Watchdog, err error) error {
	if err != nil && dog.Expired() {
		return fmt.Errorf("the store made no progress for %v: %w", storeTimeout, context.DeadlineExceeded)
	}
	return err
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

type closerFunc func() error

func (f closerFunc) Close() error { return f() }

// put stores an object whose key is random or derived from its contents. An existing object is
// therefore the result of an earlier attempt.
func (a *Archive) put(ctx context.Context, key string, body io.Reader, size int64) error {
	err := a.store.Put(ctx, key, body, size)
	if err == nil || errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err = fmt.Errorf("upload %s: %w", key, err); osfile.IsFull(err) && !readers.IsLocal(err) {
		return newError(err, "the archive's disk is full: enlarge it, or shorten the retention period and run \"zeoraid backup expire\"; "+
			"do not delete files from the archive", "%v", err)
	}
	return err
}

// download reads an object. It remembers a failure of the store, to tell it from damage when a
// decoder reports it.
type download struct {
	readers.Tracked
	io.Closer
	key string
}

func (a *Archive) download(ctx context.Context, key string) (*download, error) {
	if a.direct {
		ctx = heal.Direct(ctx)
	}
	body, err := a.store.Get(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("download %s: %w", key, err)
	}
	return &download{readers.Tracked{Reader: body}, body, key}, nil
}

// explain converts an error of decoding the object.
func (d *download) explain(err error) error {
	switch {
	case errtype.Is[*badSectorError](d.Err):
		err = d.Err
	case d.Err != nil:
		return fmt.Errorf("download %s: %w", d.key, d.Err)
	case readers.IsLocal(err):
		return err
	}
	return damaged(d.key, err)
}

// parallel calls f for the items, a few at a time, and returns the first error.
func parallel[T any](ctx context.Context, items []T, f func(context.Context, T) error) error {
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelRequests)
	for _, item := range items {
		if groupCtx.Err() != nil {
			break
		}
		group.Go(func() error { return f(groupCtx, item) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	return ctx.Err()
}

func keysOf(objects []Object) (keys []string) {
	for _, o := range objects {
		keys = append(keys, o.Key)
	}
	return keys
}

// randomName returns 16 random hex digits.
func randomName() string {
	var b [8]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

// isHex reports whether s consists of n lowercase hex digits.
func isHex(s string, n int) bool {
	return len(s) == n && strings.Trim(s, "0123456789abcdef") == ""
}

// hexTID is a tid that JSON holds as 16 hex digits.
type hexTID storage.TID

func (t hexTID) tid() storage.TID { return storage.TID(t) }

func (t hexTID) MarshalText() ([]byte, error) { return []byte(t.tid().String()), nil }

func (t *hexTID) UnmarshalText(text []byte) error {
	tid, err := storage.ParseTID(string(text))
	*t = hexTID(tid)
	return err
}

// when formats a tid for messages.
func when(tid storage.TID) string {
	return fmt.Sprintf("%s (tid %v)", pointintime.Time(tid).Format(time.RFC3339Nano), tid)
}

// take returns a value from a pool, or a new one.
func take[T any](from *pool.Of[T]) *T {
	if v, ok := from.Get(); ok {
		return v
	}
	return new(T)
}
