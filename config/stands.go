package config

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// sessions are the members that the mirrors of a term have open, by the names MIRROR/MEMBER.
type sessions struct {
	mu          sync.Mutex // guards the fields below
	open        map[string]raidstorage.Storage
	unreachable map[string]net.Addr // backends whose host could not be dialled, with its address
}

func (s *sessions) set(name string, storage raidstorage.Storage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[name] = storage
}

func (s *sessions) get(name string) raidstorage.Storage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open[name]
}

// Stands returns nil if all in-sync backends confirm that no later term than the one passed to
// [Config.OpenTerm] had begun when it was called. This is sufficient because a new leader first fences
// every backend that it continues with, and stops using the others.
//
// Stands fails while a membership update is in doubt: the in-sync set is then unknown, and a new leader may
// continue with a backend that this host does not count.
func (o *Opened) Stands(ctx context.Context) error {
	var asked []string
	for name, m := range o.Mirrors {
		record := m.Status().Membership
		if len(record.InSync) == 0 {
			return fmt.Errorf("mirror %s has no in-sync backend", name)
		}
		if o.term.Sent(name) > record.Epoch {
			return fmt.Errorf("the membership record of mirror %s is being changed", name)
		}
		for _, member := range record.InSync {
			asked = append(asked, MemberName(name, member))
		}
	}
	errs := make([]error, len(asked))
	var wg sync.WaitGroup
	for i, name := range asked {
		wg.Go(func() {
			s := o.sessions.get(name)
			if s == nil {
				errs[i] = fmt.Errorf("backend %s is not open", name)
				return
			}
			_, errs[i] = s.LastTID(ctx) // which a host that has lent the member again does not answer
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
