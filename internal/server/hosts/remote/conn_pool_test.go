package remote

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

func (l *madeUpLog) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[storage.RoomTeller]() || l.Forwarder.Supports(capability)
}

func (l *madeUpLog) Room(context.Context, bool) (storage.Room, error) { return storage.Room{}, nil }

func (h *logHost) askDiskUsage(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := h.Room(ctx, false); err != nil {
		t.Fatal(err)
	}
}

func TestStreamsAndQueriesShareAConnection(t *testing.T) {
	t.Parallel()
	log := &madeUpLog{txns: 2, records: 1, size: 1}
	h := dialLog(t, log)
	for range 3 {
		h.askDiskUsage(t)
		if err := log.checkAll(t.Context(), h, 1); err != nil {
			t.Fatal(err)
		}
	}
	if n := h.dials.Load(); n != 2 {
		t.Errorf("the session, three queries and three streams took %d connections, want 2", n)
	}
}

func TestQueryDoesNotWaitForAStoppedStreamFromAHungDisk(t *testing.T) {
	t.Parallel()
	hangs, recovers := make(chan struct{}), make(chan struct{})
	defer close(recovers)
	log := &madeUpLog{txns: 1, records: 2, size: 1, fault: func(_ context.Context, _ storage.TID, oid int) error {
		if oid == 1 {
			close(hangs)
			<-recovers
		}
		return nil
	}}
	h := dialLog(t, log)
	for range h.Iterate(t.Context(), 1, 1) {
		<-hangs
		break
	}
	for range 2 * maxIdleConns {
		h.askDiskUsage(t)
	}
	if n := h.dials.Load(); n != 3 {
		t.Errorf("the session, the stream and the queries took %d connections, want 3", n)
	}
}

// A firewall drops all idle connections alike, and each would cost a later call its timeout.
func TestQueryThatMeetsADeadConnectionDiscardsTheOthers(t *testing.T) {
	t.Parallel()
	h := dialLog(t, new(madeUpLog))
	for range maxIdleConns {
		conn, err := h.dialKept(t.Context(), capDiskUsage)
		if err != nil {
			t.Fatal(err)
		}
		conn.abort()
		h.keepIdle(conn)
	}
	h.askDiskUsage(t)
	if n := len(h.idle); n != 1 {
		t.Errorf("%d connections are kept, want only the new one", n)
	}
}
