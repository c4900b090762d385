package compare_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// scriptedTaker takes inventories without objects, whose Scan calls scan.
type scriptedTaker struct {
	storage.Storage
	scan func() error
	open atomic.Int64
}

type scriptedInventory struct{ *scriptedTaker }

func (s *scriptedTaker) TakeInventory(context.Context, storage.TID) (inventory.Inventory, error) {
	s.open.Add(1)
	return scriptedInventory{s}, nil
}

func (v scriptedInventory) Scan(context.Context, inventory.Limit) (inventory.Scanned, error) {
	return inventory.Scanned{}, v.scan()
}

func (scriptedInventory) List(context.Context, storage.OID, inventory.Limit) ([]inventory.Entry, error) {
	return nil, nil
}

func (v scriptedInventory) Close() { v.open.Add(-1) }

// A scan that fails is blamed on its replica. The next walk takes a new inventory of it.
func TestSurveyReplacesAnInventoryThatFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := newLog(t, put(1, 0, "root"))
		var scans atomic.Int64
		taker := &scriptedTaker{Storage: log, scan: func() error {
			if scans.Add(1) > 1 {
				return nil
			}
			return errors.New("connection lost")
		}}
		all, survey := replicas(log, taker), compare.Survey[*replica]{Env: env{}}
		wantOpen := func(n int64) {
			t.Helper()
			if synctest.Wait(); taker.open.Load() != n {
				t.Errorf("%d inventories are open, want %d", taker.open.Load(), n)
			}
		}
		visit := func(compare.Row) error { return nil }
		if err := survey.Walk(t.Context(), all, 0, visit); !compare.Blames(err, "b") {
			t.Errorf("got %v, want a failure of backend b", err)
		}
		wantOpen(0)
		if err := survey.Walk(t.Context(), all, 0, visit); err != nil {
			t.Error(err)
		}
		wantOpen(1)
		survey.Close()
		wantOpen(0)
	})
}
