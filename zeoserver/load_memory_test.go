package zeoserver_test

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const loadLatency = 50 * time.Millisecond

// sizedRecords is a slow storage in which the oid of a record is its size.
type sizedRecords struct {
	*memstorage.Storage
	remote bool // it ignores loadhint.MaxLoad

	mu   sync.Mutex
	read []weak.Pointer[byte]
}

func (s *sizedRecords) LoadBefore(ctx context.Context, size storage.OID, _ storage.TID) (storage.Revision, error) {
	if limit := loadhint.ReadingOf(ctx).MaxLoad; !s.remote && limit > 0 && size > storage.OID(limit) {
		return storage.Revision{}, &loadhint.LargeRecordError{Size: int64(size)}
	}
	time.Sleep(loadLatency)
	record := make([]byte, size)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read = append(s.read, weak.Make(&record[0]))
	return storage.Revision{Data: record}, nil
}

// records returns how many records have been read, and how many of them are still in memory.
func (s *sizedRecords) records() (read, held int) {
	runtime.GC()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, record := range s.read {
		if record.Value() != nil {
			held++
		}
	}
	return len(s.read), held
}

// startedRecords delivers the records of a remote sizedRecords asynchronously.
type startedRecords struct{ *sizedRecords }

func (s startedRecords) StartLoad(size storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	go func() {
		to.Loaded(s.LoadBefore(context.Background(), size, before))
		to.Flush()
	}()
	return nil, true
}

// Each record is larger than the limit of the server.
func TestUnreadLoadsHoldFewRecordsAndDelayNoOtherClient(t *testing.T) {
	t.Parallel()
	const calls, size = 32, 5 * mebibyte / 4
	before := []zeowire.Value{oid(size), tid(storage.MaxTID)}
	for name, test := range map[string]struct {
		method          string
		args            []zeowire.Value
		remote, started bool
	}{
		"from a file":    {method: "loadBefore", args: before},
		"from a server":  {method: "loadBefore", args: before, remote: true},
		"asynchronously": {method: "loadBefore", args: before, remote: true, started: true},
		"by serial":      {method: "loadSerial", args: []zeowire.Value{oid(size), tid(0)}},
		"reading ahead":  {method: "load_ahead", args: []zeowire.Value{oid(size), zeowire.None(), number(0), data(""), number(0)}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &sizedRecords{Storage: memstorage.New("mem"), remote: test.remote}
				cfg := serving(s)
				if test.started {
					cfg = serving(startedRecords{s})
				}
				cfg.MemoryBytes = mebibyte
				srv := serveOnPipes(t, cfg)
				lazy, other := srv.connect(t), srv.connect(t)
				for range calls {
					lazy.send(test.method, test.args...)
				}
				lazy.flush()
				time.Sleep(10 * loadLatency)
				if read, held := s.records(); held > 3 || !test.remote && read > 3 {
					t.Errorf("the server has read %d records, and holds %d", read, held)
				}
				start := time.Now()
				if got, _, _ := other.load(size, storage.MaxTID); len(got) != size || time.Since(start) > loadLatency {
					t.Errorf("another client got %d bytes after %v", len(got), time.Since(start))
				}
				for range calls {
					if m := lazy.message(); m.Flag == zeowire.Error || m.Args.IsNone() {
						t.Fatalf("got %v", m.Args)
					}
				}
			})
		})
	}
}

func TestLoadsThatFitIntoMemoryRunConcurrently(t *testing.T) {
	t.Parallel()
	for size, limit := range map[uint64]int64{1000: 1, 100_000: 32 * mebibyte} {
		synctest.Test(t, func(t *testing.T) {
			cfg := serving(&sizedRecords{Storage: memstorage.New("mem")})
			cfg.MemoryBytes = limit
			c := serveOnPipes(t, cfg).connect(t)
			const calls = 32
			start := time.Now()
			for range calls {
				c.send("loadBefore", oid(size), tid(storage.MaxTID))
			}
			c.flush()
			for range calls {
				revision(t, c.message().Args)
			}
			if took := time.Since(start); took >= 2*loadLatency {
				t.Errorf("%d loads of %d bytes took %v", calls, size, took)
			}
		})
	}
}
