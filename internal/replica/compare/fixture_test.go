package compare_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// txn is a transaction of a test log. Its tid is tid(n).
type txn struct {
	n       int
	objects map[storage.OID]string
}

// tid returns tids that are a minute apart, so that a search needs several windows.
func tid(n int) storage.TID {
	if n == 0 {
		return 0
	}
	return storage.TID(1000+n) << 32
}

func put(n int, oid storage.OID, text string, refs ...storage.OID) txn {
	return txn{n, map[storage.OID]string{oid: storagetest.Pickled(text, refs...)}}
}

func newLog(t *testing.T, txns ...txn) *memstorage.Storage {
	t.Helper()
	s := memstorage.New("log")
	t.Cleanup(func() { s.Close() })
	for _, x := range txns {
		storagetest.Transact(t, s, storage.Meta{TID: tid(x.n)}, func(to storage.Txn) (err error) {
			for oid, data := range x.objects {
				err = errors.Join(err, to.Restore(t.Context(), storage.Record{OID: oid, TID: tid(x.n), Data: []byte(data)}))
			}
			return err
		})
	}
	return s
}

// packed packs s through transaction n, with garbage collection, unless n is 0.
func packed(t *testing.T, s *memstorage.Storage, n int) *memstorage.Storage {
	t.Helper()
	if n > 0 {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: tid(n), GC: true}); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// withBlob gives every record of a log the same blob. An empty blob stands for a lost file.
type withBlob struct {
	storage.Storage
	blob string
}

func (s withBlob) open(context.Context) (io.ReadCloser, error) {
	if s.blob == "" {
		return nil, &storage.NotFoundError{}
	}
	return io.NopCloser(strings.NewReader(s.blob)), nil
}

func (s withBlob) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err != nil {
				yield(nil, err)
				return
			}
			out := *txn
			out.Records = func(yield func(storage.Record, error) bool) {
				for r, err := range txn.Records {
					if r.OpenBlob = s.open; !yield(r, err) {
						return
					}
				}
			}
			if !yield(&out, nil) {
				return
			}
		}
	}
}

type replica struct {
	name    string
	storage storage.Storage
}

func (r *replica) Name() string             { return r.name }
func (r *replica) Storage() storage.Storage { return r.storage }

// replicas names the storages a, b, and so on.
func replicas(storages ...storage.Storage) (all []*replica) {
	for i, s := range storages {
		all = append(all, &replica{string(rune('a' + i)), s})
	}
	return all
}

type env struct{}

func (env) ReadTimeout() time.Duration { return time.Minute }
func (env) LastTID() storage.TID       { return storage.MaxTID }
func (env) Logger() *slog.Logger       { return slog.New(slog.DiscardHandler) }

func (env) Detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Grace: time.Minute, Start: func(f func()) bool {
		go f()
		return true
	}}
}
