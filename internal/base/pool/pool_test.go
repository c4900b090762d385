package pool_test

import (
	"runtime"
	"testing"
	"weak"

	"github.com/zeoraid/raidstorage/internal/base/pool"
)

func TestAnItemIsReused(t *testing.T) {
	var p pool.Of[[]byte]
	item := new([]byte)
	for range 100 { // the race detector drops items at random
		p.Put(item)
		if got, _ := p.Get(); got == item {
			return
		}
	}
	t.Error("the item never came back")
}

func TestOneCollectionFreesTheOwnerAndTheItems(t *testing.T) {
	type file struct {
		buffers pool.Of[[]byte]
	}
	f, item := new(file), new([]byte)
	f.buffers.Put(item)
	owner, pooled := weak.Make(f), weak.Make(item)
	runtime.GC()
	if owner.Value() != nil || pooled.Value() != nil {
		t.Errorf("the owner is at %p, and the item at %p", owner.Value(), pooled.Value())
	}
}
