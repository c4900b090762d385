package zeoserver_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// packable returns a client, and a function that packs its storage.
func packable(t *testing.T) (*client, func(through storage.TID)) {
	s := memstorage.New("1")
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	return c, func(through storage.TID) {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: through}); err != nil {
			t.Fatal(err)
		}
	}
}

// Otherwise zodbconvert writes a part of a transaction as the whole one, and reports success.
func TestRecordIteratorFailsIfAPackHasReachedItsTransaction(t *testing.T) {
	t.Parallel()
	for name, objects := range map[string]int{"shortened": 2, "removed": 1} {
		t.Run(name, func(t *testing.T) {
			c, pack := packable(t)
			first := c.commit([]write{{1, 0, "replaced"}, {2, 0, "stays"}}[:objects]...)
			last := c.commit(write{1, first, "current"})
			id := c.must("iterator_start", zeowire.None(), zeowire.None())
			txn, _ := c.must("iterator_next", id).Items()
			pack(last)
			c.failsWith(zeowire.ClassUnsupported, "pack", "iterator_record_next", c.must("iterator_record_start", id, txn[0]))
		})
	}
}

// Otherwise a copy of a freshly packed database lacks the objects that have changed since it began.
func TestIteratorOverAPackedLogFailsAfterASecondPack(t *testing.T) {
	t.Parallel()
	c, pack := packable(t)
	first := c.commit(write{1, 0, "replaced later"}, write{2, 0, "stays"})
	pack(first)
	var iterators [2]zeowire.Value
	for i := range iterators {
		iterators[i] = c.must("iterator_start", zeowire.None(), zeowire.None())
		c.must("iterator_next", iterators[i])
	}
	last := c.commit(write{1, first, "current"})
	if v := c.must("iterator_next", iterators[0]); !v.IsNone() {
		t.Errorf("without a second pack, the iterator ends with %v", v)
	}
	pack(last)
	c.failsWith(zeowire.ClassUnsupported, "pack", "iterator_next", iterators[1])
}

// Package zeoclient does not keep a large transaction for a second pass, and reads it again.
func TestSecondPassOfAClientFailsAfterAPack(t *testing.T) {
	t.Parallel()
	s := memstorage.New("1")
	storagetest.Commit(t, s, map[storage.OID]string{1: strings.Repeat("x", 9<<20), 2: "stays"})
	last := storagetest.Commit(t, s, map[storage.OID]string{1: "current"})
	for txn, err := range openClient(t, s).Iterate(t.Context(), 0, last-1) {
		if err != nil {
			t.Fatal(err)
		}
		read := func() (failure error) {
			for _, err := range txn.Records {
				failure = err
			}
			return failure
		}
		if err := errors.Join(read(), s.Pack(t.Context(), storage.PackOptions{Through: last})); err != nil {
			t.Fatal(err)
		}
		if err := read(); !errors.Is(err, loadhint.ErrPacked) {
			t.Errorf("the second pass ends with %v", err)
		}
		return
	}
	t.Error("there is no transaction")
}

// Package zeoclient requests records before its caller does.
func TestClientThatReadsNoRecordsGetsPastAPack(t *testing.T) {
	t.Parallel()
	const txns = 50 // more than the client has requested when the pack comes
	s := memstorage.New("1")
	var last storage.TID
	for range txns {
		last = storagetest.Commit(t, s, map[storage.OID]string{1: strings.Repeat("x", 40<<10)})
	}
	read := 0
	for _, err := range openClient(t, s).Iterate(t.Context(), 0, last) {
		if err == nil && read == 0 {
			err = s.Pack(t.Context(), storage.PackOptions{Through: last})
		}
		if err != nil {
			t.Fatal(err)
		}
		read++
	}
	if read != txns {
		t.Errorf("the client has read %d transactions, want %d", read, txns)
	}
}

// openClient serves s, and connects to it with package zeoclient.
func openClient(t *testing.T, s storage.Storage) *zeoclient.Storage {
	address := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).addr
	client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}
