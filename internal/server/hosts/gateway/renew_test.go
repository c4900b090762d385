//go:build long

package gateway_test

import (
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/storage"
)

// Without rule W17: The restore of one database fails the requests of an unrelated site on every host.
func TestAnotherHistoryOfOneStorageKeepsTheClientsOfTheOthers(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Storages = []string{"1", "2", "3"} })
	restored := []string{"1", "3"}
	var bystanders []*client
	for _, h := range s.hosts {
		bystanders = append(bystanders, s.clientOf(h, "2"))
	}
	// The leader stays in the first round, and then changes.
	for round, next := range s.hosts {
		old, kept := s.leader.Load(), fmt.Sprint("kept ", round)
		for _, m := range old.mirrors {
			s.await("all backends are in sync", func() bool { return len(m.Status().Membership.InSync) == len(s.hosts) })
		}
		var affected []*client
		for _, name := range restored {
			writer := s.clientOf(next, name)
			s.commit(writer, 1, kept)
			s.check(old.mirrors[name].Disable(t.Context(), next.name, "test"))
			s.commit(writer, 1, "discarded")
			for _, h := range s.hosts {
				c := s.clientOf(h, name)
				s.wantData(c, 1, "discarded")
				affected = append(affected, c)
			}
		}
		s.check(old.host.StepDown(t.Context()))
		old.close()
		s.lead(next, s.open(next, []string{next.name}))

		for _, c := range affected {
			s.wantDisconnected(c.sync())
		}
		for i, c := range bystanders {
			s.commit(c, storage.OID(i), kept)
			s.wantData(bystanders[(i+1)%len(bystanders)], storage.OID(i), kept)
		}
		for _, name := range restored {
			for _, h := range s.hosts {
				s.wantData(s.clientOf(h, name), 1, kept)
			}
		}
	}
}
