package kv_test

import (
	"errors"
	"net"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// newClient returns the client of a new ZEO server, which merges an undo with later changes.
func newClient(t testing.TB) storage.Storage {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"main": newStorage(t)}})
	testutil.Must(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	served := make(chan error)
	go func() { served <- server.Serve(listener) }()
	t.Cleanup(func() {
		testutil.Must(t, server.Close())
		<-served
	})
	s, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{listener.Addr().String()}, Storage: "main"})
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, s.Close()) })
	return s
}

// changeRange applies op to the numbered keys from from up to to, in a tree of small nodes.
func changeRange(t testing.TB, s storage.Storage, from, to int, op func(b *kv.Bucket, key string) error) storage.TID {
	return update(t, s, func(b *kv.Bucket) (err error) {
		kv.ShrinkNodes(b)
		for i := from; i < to; i++ {
			err = errors.Join(err, op(b, numbered(i)))
		}
		return err
	})
}

// tryRevert returns 0 if the storage refuses the undo.
func tryRevert(t testing.TB, s storage.Storage, tid storage.TID) storage.TID {
	undo, err := storage.Revert(t.Context(), s, storage.Meta{}, tid)
	if !errtype.Is[*storage.UndoError](err) {
		testutil.Must(t, err)
	}
	return undo
}

// Each history is short, because an undo often fails once a later transaction has written one of its objects.
func TestUndoOfAnEarlierTransactionHidesNoKey(t *testing.T) {
	t.Parallel()
	const keys = 10
	for _, c := range []struct {
		name string
		open func(testing.TB) storage.Storage
		redo bool // the addition is undone first, and redone last
	}{
		{"directly", newStorage, false},
		{"merged by a server", newClient, false},
		{"before a redo", newStorage, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			undone := 0
			for i := range keys * keys {
				s, first, added := c.open(t), i/keys, numbered(i%keys)+"+"
				changeRange(t, s, 0, keys, func(b *kv.Bucket, key string) error { return b.Put(key, nil) })
				deletion := changeRange(t, s, first, first+2, (*kv.Bucket).Delete)
				last := put(t, s, added, "")
				if c.redo {
					last = tryRevert(t, s, last)
				}
				if tryRevert(t, s, deletion) == 0 || c.redo && tryRevert(t, s, last) == 0 {
					continue
				}
				undone++
				view(t, s, func(b *kv.Bucket) error {
					all, listErr := keysOf(b, "", "")
					if _, err := b.Get(added); err != nil || len(all) != keys+1 {
						t.Errorf("after the undo of the deletion from %d on, Get returns %v, and Keys %q, %v", first, err, all, listErr)
					}
					return nil
				})
			}
			if undone == 0 {
				t.Error("no undo has succeeded")
			}
		})
	}
}
