package siblings

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
)

// briefTimeout bounds the silence of a storage whose answer is not essential, such as one of another site.
const briefTimeout = 5 * time.Second

// abandoning returns the policy for work that may hang on a disk. Work that is merely canceled gets time to end,
// so that it does not outlast its server.
func abandoning(timeout time.Duration) deadline.Policy {
	policy := deadline.Abandoning(timeout)
	policy.Grace = 500 * time.Millisecond
	return policy
}

// round is one use of a [Set], with the storages and sites that it had at the beginning. One goroutine owns it.
type round struct {
	*roster
	sites *sites.Map
	own   *member // the storage that is packed or examined, or nil

	thorough bool          // earlier results are checked again
	slice    time.Duration // if not 0, how long a survey reads each log
	witness  sites.Witness // its objects are looked up everywhere, even if the declared storage has them all

	surveys map[*member]*survey // as the round has updated or first used them
	lacking []*member           // the siblings one of whose own referrers may be absent
	silent  map[*member]error   // the storages that have timed out, and are not asked again
}

func (s *Set) newRound(ctx context.Context) (*round, error) {
	current := s.current.Load()
	select {
	case <-current.opened:
		return &round{roster: current, sites: s.Sites(), surveys: make(map[*member]*survey), silent: make(map[*member]error)}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// newRound waits until the storage belongs to the set. A mirror that is being added may already be repeating a pack.
func (s *Siblings) newRound(ctx context.Context) (*round, error) {
	for {
		r, err := s.set.newRound(ctx)
		if err != nil {
			return nil, err
		}
		if r.own = r.member(s.name); r.own != nil {
			r.thorough = true
			return r, nil
		}
		select {
		case <-r.replaced:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// member returns the named storage, or nil.
func (r *round) member(name string) *member {
	if i := slices.IndexFunc(r.members, func(m *member) bool { return m.name == name }); i >= 0 {
		return r.members[i]
	}
	return nil
}

// needs reports whether r.own depends on m, by the configuration alone.
func (r *round) needs(m *member) bool {
	return r.own != nil && (m == r.own || r.sites.Related(m.name, r.own.name))
}

// call bounds the silence of fn, which uses m.
func (r *round) call(ctx context.Context, m *member, fn func(context.Context) error) error {
	if err := r.silent[m]; err != nil {
		return err
	}
	timeout := briefTimeout
	if r.needs(m) {
		timeout = voteTimeout
	}
	limited, cancel := deadline.WithTimeout(ctx, timeout)
	defer cancel()
	err := fn(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("storage %s has not responded for %v", m.name, timeout)
		r.silent[m] = err
	}
	return err
}

func (r *round) surveyOf(m *member) *survey {
	if r.surveys[m] == nil {
		r.surveys[m] = m.surveyed()
	}
	return r.surveys[m]
}

// target resolves a name in the references of m.
func (r *round) target(m *member, name string) sites.Target {
	return r.sites.Judge(m.name, name, func(storage string) sites.Samples {
		if other := r.member(storage); other != nil {
			return r.surveyOf(other).Samples
		}
		return nil
	})
}

// resolver is like [round.target], and cheap enough for each reference.
func (r *round) resolver(m *member) func(name string) sites.Target {
	const maxNames = 256 // each reference can have another one
	known := make(map[string]sites.Target)
	return func(name string) sites.Target {
		t, ok := known[name]
		if !ok {
			t = r.target(m, name)
			if len(known) < maxNames {
				known[name] = t
			}
		}
		return t
	}
}

// targets resolves all names that the survey of m has found.
func (r *round) targets(m *member) (all []sites.Target) {
	for _, name := range slices.Sorted(maps.Keys(r.surveyOf(m).Samples)) {
		all = append(all, r.target(m, name))
	}
	return all
}

// hasReferred reports whether the survey of from has a reference that can mean to.
func (r *round) hasReferred(from, to *member) bool {
	if len(r.surveyOf(from).Samples) == 0 { // each round asks for all pairs, and most storages refer to no other
		return false
	}
	return slices.ContainsFunc(r.targets(from), func(t sites.Target) bool { return t.Includes(to.name) })
}

// siblingsOf returns the storages that may refer to m.
func (r *round) siblingsOf(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(r.members), func(other *member) bool {
		return !r.sites.Related(other.name, m.name) && !r.hasReferred(other, m)
	})
}
