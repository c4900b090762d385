package clustertest

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// heartbeatTTL is how long a host is listed after its last heartbeat.
const heartbeatTTL = 5 * time.Second

// Election is one host's handle on an in-memory leader lock. It implements
// [cluster.Election]. [New] creates a lock, and [Election.Another] returns a handle for
// another host.
type Election struct {
	service *service

	mu    sync.Mutex // guards the fields below
	fault func(call string) Fault
	late  []func() error // the calls deferred until Deliver
}

// service is the election service that all handles share.
type service struct {
	lease time.Duration

	mu        sync.Mutex     // guards the fields below
	last      cluster.Leader // the leader of the latest term
	until     time.Time      // when its lease expires
	changed   chan struct{}  // closed and replaced when until changes
	hosts     map[string]announcement
	registers map[string]*raidstorage.MemoryRegister // by mirror
}

type announcement struct {
	host  cluster.Host
	until time.Time
}

var (
	_ cluster.Election = (*Election)(nil)
	_ cluster.Term     = (*term)(nil)
)

// New returns a handle on a new, free leader lock with the given lease period.
func New(lease time.Duration) *Election {
	return &Election{service: &service{
		lease: lease, changed: make(chan struct{}),
		hosts: make(map[string]announcement), registers: make(map[string]*raidstorage.MemoryRegister),
	}}
}

// Another returns a handle on the same lock for another host. The handle does
// not inherit the faults of s.
func (s *Election) Another() *Election { return &Election{service: s.service} }

func (p *service) locked(do func() error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return do()
}

// setLeaseLocked makes the lease of the latest term expire after the given time.
func (p *service) setLeaseLocked(lease time.Duration) {
	p.until = time.Now().Add(lease)
	close(p.changed)
	p.changed = make(chan struct{})
}

// leaderLocked returns the current leader, or the zero value.
func (p *service) leaderLocked() cluster.Leader {
	if !time.Now().Before(p.until) {
		return cluster.Leader{}
	}
	return p.last
}

// Leader implements [cluster.Election].
func (s *Election) Leader(ctx context.Context) (cluster.Leader, error) {
	return s.readLeader(ctx, "Leader", s.service.leaderLocked)
}

// Last implements [cluster.Election].
func (s *Election) Last(ctx context.Context) (cluster.Leader, error) {
	return s.readLeader(ctx, "Last", func() cluster.Leader { return s.service.last })
}

func (s *Election) readLeader(ctx context.Context, name string, find func() cluster.Leader) (cluster.Leader, error) {
	var l cluster.Leader
	err := s.call(ctx, name, func() error {
		l = find()
		l.Host = cloneHost(l.Host)
		return nil
	})
	if err != nil {
		return cluster.Leader{}, err
	}
	return l, nil
}

// Wait implements [cluster.Election].
func (s *Election) Wait(ctx context.Context) error {
	for {
		var taken bool
		var left time.Duration
		var changed chan struct{}
		err := s.call(ctx, "Wait", func() error {
			taken, left, changed = s.service.leaderLocked().Term > 0, time.Until(s.service.until), s.service.changed
			return nil
		})
		if err != nil || !taken {
			return err
		}
		select {
		case <-changed:
		case <-time.After(left):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Take implements [cluster.Election].
func (s *Election) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	t := &term{election: s}
	host = cloneHost(host)
	err := s.call(ctx, "Take", func() error {
		p := s.service
		if l := p.leaderLocked(); l.Term > 0 {
			return &cluster.TakenError{Leader: l}
		}
		if after != cluster.AnyTerm && after != p.last.Term {
			return &cluster.TakenError{}
		}
		t.number = p.last.Term + 1
		p.last = cluster.Leader{Host: host, Term: t.number, Led: time.Now().UTC()}
		p.setLeaseLocked(p.lease)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return t, nil
}

// Free implements [cluster.Election].
func (s *Election) Free(ctx context.Context, died cluster.Host) error {
	return s.call(ctx, "Free", func() error {
		if l := s.service.leaderLocked(); l.Term > 0 && l.Name == died.Name && l.Since.Equal(died.Since) {
			s.service.setLeaseLocked(0)
		}
		return nil
	})
}

// Attend implements [cluster.Election].
func (s *Election) Attend(ctx context.Context, host cluster.Host) error {
	host = cloneHost(host)
	return s.call(ctx, "Attend", func() error {
		s.service.hosts[host.Name] = announcement{host: host, until: time.Now().Add(heartbeatTTL)}
		return nil
	})
}

// Hosts implements [cluster.Election].
func (s *Election) Hosts(ctx context.Context) ([]cluster.Host, error) {
	var hosts []cluster.Host
	err := s.call(ctx, "Hosts", func() error {
		for _, a := range s.service.hosts {
			if time.Now().Before(a.until) {
				hosts = append(hosts, cloneHost(a.host))
			}
		}
		slices.SortFunc(hosts, func(a, b cluster.Host) int { return strings.Compare(a.Name, b.Name) })
		return nil
	})
	if err != nil {
		return nil, err
	}
	return hosts, nil
}

// cloneHost returns a copy of h whose Reaches and Epochs are not shared.
func cloneHost(h cluster.Host) cluster.Host {
	h.Reaches, h.Epochs = slices.Clone(h.Reaches), maps.Clone(h.Epochs)
	return h
}

// term implements cluster.Term.
type term struct {
	election *Election
	number   uint64

	mu       sync.Mutex // guards resigned
	resigned bool
}

// errResigned is returned by Renew after Resign.
var errResigned = errors.New("the leader lock was released")

// call runs do, unless a later term has begun.
func (t *term) call(ctx context.Context, name string, do func() error) error {
	return t.election.call(ctx, name, func() error {
		if newest := t.election.service.last.Term; newest != t.number {
			return &storage.DeposedError{Term: t.number, Newest: newest}
		}
		return do()
	})
}

func (t *term) Number() uint64 { return t.number }

func (t *term) Renew(ctx context.Context) (time.Duration, error) {
	err := t.call(ctx, "Renew", func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.resigned {
			return errResigned
		}
		t.election.service.setLeaseLocked(t.election.service.lease)
		return nil
	})
	if err != nil {
		return 0, err
	}
	return t.election.service.lease, nil
}

func (t *term) Confirm(ctx context.Context) error {
	return t.call(ctx, "Confirm", func() error { return nil })
}

func (t *term) Resign(ctx context.Context) error {
	t.mu.Lock()
	t.resigned = true
	t.mu.Unlock()
	return t.call(ctx, "Resign", func() error { t.election.service.setLeaseLocked(0); return nil })
}

func (t *term) Describe(ctx context.Context, host cluster.Host, next string) error {
	host = cloneHost(host)
	return t.call(ctx, "Describe", func() error {
		last := &t.election.service.last
		last.Host, last.Next = host, next
		return nil
	})
}

// Retire empties the store of a mirror, as that of package etcd does.
func (t *term) Retire(ctx context.Context, mirror string) error {
	return t.call(ctx, "Retire", func() error { delete(t.election.service.registers, mirror); return nil })
}

func (t *term) Register(mirror string) raidstorage.Register {
	return &register{term: t, mirror: mirror}
}
