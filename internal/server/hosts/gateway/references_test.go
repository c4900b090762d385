package gateway_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAReferenceToALostObjectIsRefusedThroughAnyGatewayAfterAFailover(t *testing.T) {
	t.Parallel()
	const lost = 9
	s := newSite(t, nil)
	first := s.client(s.hosts[0])
	var serials []storage.TID
	for page := range storage.OID(4) {
		serials = append(serials, s.commit(first, page, storagetest.Pickled("page")))
	}
	old := s.leader.Load()
	s.check(old.host.StepDown(t.Context()))
	old.close()
	s.lead(s.hosts[1], s.open(s.hosts[1], []string{s.hosts[1].name})) // as a restore does
	s.failOver(s.hosts[2], nil)
	s.awaitServing()
	for i, h := range []*host{s.hosts[2], s.hosts[1], s.startProxy("proxy")} {
		c, page := s.client(h), storage.OID(i+1)
		c.stage("link", page, serials[page], storagetest.Pickled("page", lost))
		if e, ok := errors.AsType[*zeowire.Exception](c.vote()); !ok || e.Class != zeowire.ClassReadConflict {
			t.Fatalf("the vote at %s returned %v", h.name, e)
		}
		s.check(c.abort())
		s.await("the renewal of the page", func() bool {
			rev, err := c.load(page)
			return err == nil && rev.Serial > serials[page]
		})
		s.commit(c, page, storagetest.Pickled("the retry", lost))
	}
}
