package librarytests

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// checked calls a function at each health check.
type checked struct {
	*memstorage.Storage
	note func()
}

func (c checked) Check(context.Context) error {
	c.note()
	return nil
}

func TestIdleMirrorsWakeTheProcessTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mirrors, periods = 5, 10
		var mu sync.Mutex
		checksAt := map[int64]int{}
		note := func() {
			mu.Lock()
			defer mu.Unlock()
			checksAt[time.Now().UnixNano()]++
		}
		for range mirrors {
			time.Sleep(170 * time.Millisecond)
			open := func(context.Context) (storage.Storage, error) { return checked{memstorage.New("memory"), note}, nil }
			cfg := raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []storage.Backend{{Name: "one", Open: open}}}
			defer must(raidstorage.Open(t.Context(), cfg))(t).Close()
		}
		time.Sleep(4 * time.Second)
		mu.Lock()
		clear(checksAt)
		mu.Unlock()
		time.Sleep(periods * 2 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		for _, checks := range checksAt {
			if checks != mirrors || len(checksAt) != periods {
				t.Fatalf("the numbers of checks by time are %v", checksAt)
			}
		}
		if len(checksAt) == 0 {
			t.Error("no backend was checked")
		}
	})
}

// distant is a backend in another process.
type distant struct{ checked }

func (distant) Server() string   { return "elsewhere" }
func (distant) Heard() time.Time { return time.Now() }

func TestIdleTurnsSpareTheHeartbeatOfARemote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var localChecks, remoteChecks atomic.Int32
		backend := func(name string, s storage.Storage) storage.Backend {
			return storage.Backend{Name: name, Open: func(context.Context) (storage.Storage, error) { return s, nil }}
		}
		cfg := raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []storage.Backend{
			backend("local", checked{memstorage.New("local"), func() { localChecks.Add(1) }}),
			backend("remote", distant{checked{memstorage.New("remote"), func() { remoteChecks.Add(1) }}}),
		}}
		opening.Args(&cfg).IdleTurns = func() int { return 5 }
		defer must(raidstorage.Open(t.Context(), cfg))(t).Close()
		time.Sleep(11 * time.Second)
		localChecks.Store(0)
		remoteChecks.Store(0)
		time.Sleep(time.Minute)
		if local, remote := localChecks.Load(), remoteChecks.Load(); local != 6 || remote != 30 {
			t.Errorf("in a minute, the local backend had %d checks and the remote one %d; want 6 and 30", local, remote)
		}
	})
}
