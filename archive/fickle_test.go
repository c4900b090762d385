package archive_test

import (
	"bytes"
	"context"
	"io"
	"iter"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

// fickleBackend is a view of a storage, without checksums, whose data a test changes under the same tids.
type fickleBackend struct {
	storage.Storage
	edit   atomic.Pointer[func(*storage.Record)]
	blob   atomic.Pointer[string] // replaces every blob; see lostBlob and failsSums
	opened atomic.Int64           // blobs
	delay  time.Duration          // of each blob
}

const lostBlob, badSector, failsSums = "(lost)", "(bad sector)", "(fails its sums)" // the last is a suffix

func (b *fickleBackend) editRecords(edit func(*storage.Record)) { b.edit.Store(&edit) }

func (b *fickleBackend) replaceText(old, text string) {
	b.editRecords(func(r *storage.Record) { r.Data = bytes.ReplaceAll(r.Data, []byte(old), []byte(text)) })
}

func (b *fickleBackend) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		b.Storage.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			if err != nil {
				return yield(nil, err)
			}
			return yield(&storage.Transaction{Meta: txn.Meta, Records: func(yield func(storage.Record, error) bool) {
				txn.Records(func(r storage.Record, err error) bool {
					if edit := b.edit.Load(); edit != nil {
						(*edit)(&r)
					}
					if r.OpenBlob != nil {
						r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return b.OpenBlob(ctx, r.OID, r.TID) }
					}
					return yield(r, err)
				})
			}}, nil)
		})
	}
}

func (b *fickleBackend) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	b.opened.Add(1)
	if b.delay > 0 {
		select {
		case <-time.After(b.delay):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	blob := b.blob.Load()
	if blob == nil {
		return b.Storage.(storage.BlobLoader).OpenBlob(ctx, oid, tid)
	} else if *blob == lostBlob {
		return nil, &storage.NotFoundError{OID: oid, Serial: tid}
	}
	end := io.EOF
	text, damaged := strings.CutSuffix(*blob, failsSums)
	if damaged {
		end = heal.EndOfBlob(ctx, &heal.DamagedBlobError{OID: oid, TID: tid, Sums: "sums"})
	} else if text == badSector {
		end = &heal.ConfinedError{Err: syscall.EIO, Unreadable: true}
	}
	return io.NopCloser(io.MultiReader(strings.NewReader(text), readers.Failed{Err: end})), nil
}

// fickleMirror reads the log from its first backend. Unlike a real mirror, it costs nothing while weeks pass.
type fickleMirror struct {
	*fickleBackend
	health.Link
	backends   []*fickleBackend
	generation atomic.Pointer[generations.Generation]
}

func newFickleMirror(dbs ...storage.Storage) *fickleMirror {
	m := new(fickleMirror)
	for _, db := range dbs {
		m.backends = append(m.backends, &fickleBackend{Storage: db})
	}
	m.fickleBackend, m.Link = m.backends[0], health.LinkTo(fickleMonitor{m: m})
	return m.in("", "")
}

func (m *fickleMirror) in(id, blobs string) *fickleMirror {
	m.generation.Store(&generations.Generation{ID: id, Blobs: blobs})
	return m
}

func (m *fickleMirror) setBlobs(contents ...string) {
	for i, text := range contents {
		m.backends[i].blob.Store(&text)
	}
}

func (m *fickleMirror) source() archive.Source { return archive.Source{Storage: m, ID: "site"} }

func (m *fickleMirror) IterateVerified(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return m.Iterate(ctx, from, through)
}

func (m *fickleMirror) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	b := m.fickleBackend
	if r := loadhint.ReplicaOf(ctx); r != nil {
		b, r.Count = m.backends[r.Index], len(m.backends)
	}
	return b.OpenBlob(ctx, oid, tid)
}

type fickleMonitor struct {
	health.Local
	m *fickleMirror
}

func (f fickleMonitor) Generation() generations.Generation { return *f.m.generation.Load() }

func (f fickleMonitor) Salvage(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return f.m.Iterate(checksum.Salvaging(ctx), from, through)
}

func (f fickleMonitor) Replicas() map[string]storage.Storage {
	all := make(map[string]storage.Storage)
	for i, b := range f.m.backends {
		all[string(rune('a'+i))] = b
	}
	return all
}
