package remote

import (
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

var (
	_ raidstorage.Foreteller = (*view)(nil)
	_ raidstorage.Foreteller = (*startingView)(nil)
	_ raidstorage.Foreteller = (*borrowed)(nil)
)

// Foretell implements raidstorage.Foreteller.
func (v *view) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.foretells(plans, size)
}

// Foretell implements raidstorage.Foreteller.
func (v *startingView) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return voter == raidstorage.Storage(v) && v.foretells(plans, size)
}

func (v *view) foretells(plans []raidstorage.Plan, size int64) bool {
	f, ok := v.storage.(raidstorage.Foreteller)
	return ok && v.refusal() == nil && f.Foretell(v.storage, plans, size)
}

// Packs implements raidstorage.Foreteller.
func (v *view) Packs() uint64 {
	if f, ok := v.storage.(raidstorage.Foreteller); ok {
		return f.Packs()
	}
	return 0
}

const (
	// borrowedRoom is what another host is asked to have room for.
	borrowedRoom = 1 << 20
	// askRoomEvery is how often it is asked, while somebody wants to know.
	askRoomEvery = time.Second
)

// room is what another host has said: whether it keeps room for votes that are foretold.
type room struct {
	mu     sync.Mutex // guards the fields below
	kept   bool
	asked  time.Time // when it was last begun to ask
	asking bool
}

// Foretell implements raidstorage.Foreteller. Objects are not looked up there, as nobody waits for the network: a
// member of the leader's own host knows them. The room is as of a moment ago: if it is lost meanwhile, with the other
// copies' too, then the transaction fails in its finish.
func (b *borrowed) Foretell(voter raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	if voter != raidstorage.Storage(b) || len(plans) > 0 || size > borrowedRoom {
		return false
	}
	r := &b.room
	r.mu.Lock()
	defer r.mu.Unlock()
	age := time.Since(r.asked)
	if age >= askRoomEvery && !r.asking && b.begin(b.ctx) == nil {
		r.asked, r.asking = time.Now(), true
		go func() {
			defer b.calls.Done()
			kept, err := askAbout[bool](b.ctx, b, sayRoom, revision{}, nil)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.kept, r.asking = kept && err == nil, false
		}()
	}
	return r.kept && age < 3*askRoomEvery
}

// Packs implements raidstorage.Foreteller. The leader knows itself when its members are packed.
func (b *borrowed) Packs() uint64 { return 0 }
