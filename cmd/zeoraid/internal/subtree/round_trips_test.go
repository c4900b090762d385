package subtree

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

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

func TestUndeleteOverlapsItsRoundTrips(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const children = 320
		changes, oids := records{}, []storage.OID{folder}
		for oid := range storage.OID(children) {
			changes[100+oid] = record("child")
			oids = append(oids, 100+oid)
		}
		changes[folder] = record("folder", oids[1:]...)
		s := newSite(t, changes)
		s.pack()
		began := time.Now()
		r, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: distant{storage.Forwarder{Inner: s.live}}})
		s.wantWritten(r, err, oids...)
		if trips := int(time.Since(began) / time.Second); trips > children/4 {
			t.Errorf("%d objects took %d round trips in a row", children, trips)
		}
	})
}
