package gateway_test

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

func TestASearchThroughAGatewayFindsEachTransactionOnceOverAFailover(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	writer := s.client(s.hosts[0])
	var want []storage.TID
	for oid := range storage.OID(5) {
		want = append(want, s.commit(writer, oid, "data"))
	}
	c := s.client(s.hosts[2])
	s.check(c.sync())
	id, err := c.call(zeowire.SearchStart, zeowire.TID(want[0]), zeowire.None(), zeowire.Text(""), zeowire.Text(""))
	s.check(err)
	var got []storage.TID
	for first := true; ; first = false {
		reply, err := c.call(zeowire.IteratorNext, id)
		s.check(err)
		if reply.IsNone() {
			break
		}
		batch, _ := reply.Items()
		matches, _ := batch[1].Items()
		for _, match := range matches {
			items, _ := match.Items()
			tid, _ := items[0].TID()
			got = append(got, tid)
		}
		if first { // it has only the first match
			s.failOver(s.hosts[1], nil)
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("found %v, want %v", got, want)
	}
}
