package guard_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// With the stamp of the former storage, a view would overlook every pack of the current one.
func TestPackStampFollowsAWrapperThatExchangesItsStorage(t *testing.T) {
	t.Parallel()
	wrapper := &storage.Forwarder{Inner: memstorage.New("former")}
	r := guard.New(wrapper, &owner{read: timeout}, new(guard.History))
	defer r.Close(func() {}, func() {})
	former := r.PackStamp()
	wrapper.Inner = memstorage.New("current")
	if _, err := wrapper.LastTID(t.Context()); err != nil { // it gets its stamp at the first use
		t.Fatal(err)
	}
	if got, want := r.PackStamp(), txlink.StampOf(txlink.Of(wrapper.Inner)); got != want || got == former {
		t.Errorf("stamp %v, want %v; the former storage has %v", got, want, former)
	}
}
