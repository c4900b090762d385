package librarytests

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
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
