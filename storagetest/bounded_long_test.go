//go:build long

package storagetest_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// locked has a mutex that is never released in time.
type locked struct {
	storage.Storage
	mu *sync.Mutex
}

func (l locked) LastTID(ctx context.Context) (storage.TID, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Storage.LastTID(ctx)
}

func (l locked) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.Storage.Close()
}

func TestCaseFailsAndNamesACallThatHangs(t *testing.T) {
	t.Parallel()
	var leaked sync.Mutex
	leaked.Lock()
	defer leaked.Unlock()
	cleaned := make(chan struct{})
	cases := storagetest.Fixture{Timeout: time.Second, Open: func(t testing.TB) storage.Storage {
		t.Cleanup(func() { close(cleaned) })
		return locked{memstorage.New("locked"), &leaked}
	}}.Cases()
	failures := runCase(t, cases[slices.IndexFunc(cases, func(c storagetest.Case) bool { return strings.Contains(c.Name, "takes no lock") })])
	headline, _, _ := strings.Cut(strings.Join(failures, ""), "\n")
	if len(failures) != 1 || !strings.Contains(headline, "locked.LastTID") {
		t.Errorf("the case reports %q, want one failure that names LastTID", failures)
	}
	select {
	case <-cleaned:
	default:
		t.Error("the fixture's cleanup has not run")
	}
}
