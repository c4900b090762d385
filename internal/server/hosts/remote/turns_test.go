package remote_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// jobSpy records whether its latest load took turns with clients.
type jobSpy struct {
	storage.Forwarder
	takesTurns *atomic.Bool
}

func (s jobSpy) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	s.takesTurns.Store(loadhint.JobOf(ctx).TakesTurns())
	return s.Forwarder.LoadBefore(ctx, oid, before)
}

func TestJobTakesTurnsOnAnotherHostUnlessPacingIsSuspended(t *testing.T) {
	t.Parallel()
	spy := jobSpy{storage.Forwarder{Inner: memstorage.New("a")}, new(atomic.Bool)}
	storagetest.Commit(t, spy.Inner, map[storage.OID]string{1: "one"})
	exporter := newExporter(t, func(context.Context) (storage.Storage, error) { return spy, nil })
	s, err := remote.Dial(t.Context(), dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": exporter}), 1))
	noError(t, err)
	defer s.Close()
	unpaced := loadhint.Background(t.Context())
	defer loadhint.JobOf(unpaced).SuspendPacing()()
	for caller, ctx := range map[string]context.Context{"resync": t.Context(), "job": loadhint.Background(t.Context()), "unpaced job": unpaced} {
		_, err := s.LoadBefore(heal.Direct(ctx), 1, storage.MaxTID)
		if noError(t, err); spy.takesTurns.Load() != (caller == "job") {
			t.Errorf("a %s takes turns: %v", caller, spy.takesTurns.Load())
		}
	}
}
