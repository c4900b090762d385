package subtree

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// distant is a storage whose loads and histories each take a round trip of one second.
type distant struct{ storage.Forwarder }

func (s distant) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	time.Sleep(time.Second)
	return s.Forwarder.LoadBefore(ctx, oid, before)
}

func (s distant) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	time.Sleep(time.Second)
	return s.Forwarder.History(ctx, oid, limit)
}

const children = 320

// newPackedSite returns a site that has lost a folder with many children, and the oids of those objects.
func newPackedSite(t *testing.T) (*site, []storage.OID) {
	changes, oids := records{}, []storage.OID{folder}
	for oid := range storage.OID(children) {
		changes[100+oid] = record("child")
		oids = append(oids, 100+oid)
	}
	changes[folder] = record("folder", oids[1:]...)
	s := newSite(t, changes)
	s.pack()
	return s, oids
}

func TestUndeleteOverlapsItsRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, oids := newPackedSite(t)
		began := time.Now()
		r, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: distant{storage.Forwarder{Inner: s.live}}})
		s.wantWritten(r, err, oids...)
		if trips := int(time.Since(began) / time.Second); trips > children/4 {
			t.Errorf("%d objects took %d round trips in a row", children, trips)
		}
	})
}

// batching counts the messages that a ZEO client would send. It answers started loads only when they are sent.
type batching struct {
	*memstorage.Storage
	messages atomic.Int64
	held     []func()
	silent   bool // it answers no started load
}

func (s *batching) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	s.messages.Add(1)
	return s.Storage.LoadBefore(ctx, oid, before)
}

func (s *batching) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	s.messages.Add(1)
	return s.Storage.History(ctx, oid, limit)
}

func (s *batching) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	s.held = append(s.held, func() { to.Loaded(s.Storage.LoadBefore(context.Background(), oid, before)) })
	return s, true
}

func (s *batching) SendLoads() {
	if s.silent {
		return
	}
	s.messages.Add(1)
	for _, answer := range s.held {
		answer()
	}
	s.held = nil
}

func TestUndeleteSendsItsRequestsTogether(t *testing.T) {
	s, oids := newPackedSite(t)
	server := &batching{Storage: s.live}
	r, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: server})
	s.wantWritten(r, err, oids...)
	if n := server.messages.Load(); n > children/4 {
		t.Errorf("%d objects took %d messages", children, n)
	}
}

func TestInterruptedUndeleteDoesNotWaitForASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := Undelete(ctx, s.selection(s.backup), Destination{Storage: &batching{Storage: s.live, silent: true}})
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want the error of the context", err)
		}
	})
}
