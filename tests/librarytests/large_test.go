package librarytests

// This file has the loads of large records.

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// largeRecord returns about 200 KB, whose length and parts all depend on oid.
func largeRecord(oid storage.OID) string {
	var record strings.Builder
	for i := range 12_000 - int(oid) {
		fmt.Fprintf(&record, "<%06d %07d>", uint64(oid), i)
	}
	return record.String()
}

func (e env) wantLargeRecord(s storage.Storage, oid storage.OID, want string) {
	e.Helper()
	if rev, err := storage.Load(e.ctx, s, oid); string(rev.Data) != want {
		e.Fatalf("object %v has wrong data, of %d bytes: %v", oid, len(rev.Data), err)
	}
}

// observed notes the memory of the records that it returns. With a cache, it returns the same memory again.
type observed struct {
	storage.Forwarder
	txlink.Link
	mu     sync.Mutex
	memory map[*byte]bool
	cache  map[storage.OID]storage.Revision // may be nil
}

func (s *observed) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if rev, ok := s.cache[oid]; ok {
		return rev, nil
	}
	rev, err := s.Inner.LoadBefore(ctx, oid, before)
	if err == nil {
		s.memory[&rev.Data[0]] = true
	}
	if err == nil && s.cache != nil {
		s.cache[oid] = rev
	}
	return rev, err
}

func TestServerReusesTheMemoryOfLargeRecordsUnlessTheStorageKeepsIt(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection empties the pool
	const loads = 100
	records := objects{1: largeRecord(1), 2: largeRecord(2), 3: largeRecord(3), 4: largeRecord(4)}
	for _, hasCache := range []bool{false, true} {
		m, e := localMirror(t, t.TempDir(), nil)
		e.commit(records)
		served := &observed{Forwarder: storage.Forwarder{Inner: m}, memory: map[*byte]bool{}}
		if hasCache {
			served.cache = map[storage.OID]storage.Revision{}
		} else {
			txlink.Set(served, txlink.Hooks{Copies: true})
		}
		s := &site{t: t, dir: testutil.ShortDir(t)}
		t.Cleanup(s.stop)
		s.serveAt("zeo", served)
		client := connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}})
		for i := range loads {
			oid := storage.OID(i%len(records) + 1)
			e.wantLargeRecord(client, oid, records[oid])
		}
		served.mu.Lock()
		if len(served.memory) > loads/2 {
			t.Errorf("%d loads have allocated %d records", loads, len(served.memory))
		}
		served.mu.Unlock()
	}
}

func TestEveryPartOfALargeRecordIsChecked(t *testing.T) {
	t.Parallel()
	dir, record := t.TempDir(), largeRecord(1)
	m, e := localMirror(t, dir, nil)
	e.commit(objects{1: record})
	path := filepath.Join(dir, "one")
	start := bytes.Index(must(os.ReadFile(path))(t), []byte(record))
	f := must(os.OpenFile(path, os.O_WRONLY, 0))(t)
	defer f.Close()
	for _, at := range []int{3000, len(record) / 2, len(record) - 1} {
		must(f.WriteAt([]byte("!"), int64(start+at)))(t)
		for range 2 { // the backends take turns
			e.wantLargeRecord(m, 1, record)
		}
	}
}
