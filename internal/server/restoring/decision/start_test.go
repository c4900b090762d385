package decision

import (
	"context"
	"errors"
	"fmt"
	"testing"
)

// world is a model of a cluster with two mirrors, in which host one has a decision. It runs the real Start.
type world struct {
	state   State // of the stored decision
	barrier bool
	// cut means that the backend of host one has the chosen history. forced means that the record makes that the
	// database, for any leader.
	cut, forced [2]bool
	committed   bool // by clients, since the decision was stored
	// hidden means that Check does not object to them, as while a decision is fresh. The operator has then given
	// up the commits before the restore, but not those after it.
	hidden bool
}

var errCrash = errors.New("crash")

// modelSite is one start. It crashes after the given number of durable steps.
type modelSite struct {
	world
	steps     int
	without   string // the rule that is switched off
	violation string
}

func (s *modelSite) step(effect func()) error {
	if s.steps--; s.steps < 0 {
		return errCrash
	}
	effect()
	return nil
}

func (s *modelSite) Barrier(context.Context) (b Barrier, _ error) {
	if s.barrier {
		b = Barrier{ID: "id", Host: "one", Mirrors: []string{"0", "1"}}
	}
	return b, nil
}

func (s *modelSite) SetBarrier(_ context.Context, b Barrier) error {
	return s.step(func() { s.barrier = b.ID != "" && s.without != "O3" })
}

func (s *modelSite) Save(d *Decision) error {
	return s.step(func() {
		if d.State != Applied || s.without != "O1" {
			s.state = d.State
		}
	})
}

func (s *modelSite) Has(string) bool { return true }

func (s *modelSite) Check(context.Context, *Decision, bool) error {
	if s.committed && !s.hidden && s.without != "O2" {
		return &Objection{"committed"}
	}
	return nil
}

func (s *modelSite) Prepare(_ context.Context, _ *Decision, c Choice) error {
	return s.step(func() { s.cut[c.Mirror[0]-'0'] = true })
}

func (s *modelSite) Open(_ context.Context, d *Decision) (err error) {
	for i := 0; d != nil && i < len(s.forced) && err == nil; i++ {
		err = s.step(func() {
			if s.forced[i] = true; s.committed {
				s.violation = "later commits are discarded"
			}
		})
	}
	return err
}

// explore visits every state that starts of both hosts, crashes and commits lead to. It returns the first
// violation, and the states of the decision in which clients were served.
func explore(ctx context.Context, without string) (string, map[State]bool) {
	const enough = 12 // steps for a start without a crash
	queue, served := []world{{state: Pending}}, make(map[State]bool)
	traces := map[world]string{queue[0]: ""}
	for ; len(queue) > 0; queue = queue[1:] {
		for run := range 2 * (enough + 1) {
			s, host := &modelSite{world: queue[0], steps: run / 2, without: without}, "two"
			var d *Decision
			if run%2 == 0 {
				host, d = "one", &Decision{ID: "id", State: s.state, Choices: []Choice{{Mirror: "0"}, {Mirror: "1"}}}
			}
			err := Start(ctx, s, host, d)
			trace := fmt.Sprintf("%s\n%s: %+v: %v", traces[queue[0]], host, s.world, err)
			next := []world{s.world, s.world}
			switch {
			case err == nil && (s.forced[0] != s.forced[1] || s.cut != s.forced):
				s.violation = "half a restore is served"
			case err == nil:
				served[s.state], next[1].committed, next[1].hidden = true, true, s.forced[0]
			case host == "one" && run/2 == enough:
				s.violation = "the site does not start"
			}
			if s.violation != "" {
				return s.violation + trace, served
			}
			for _, w := range next {
				if _, known := traces[w]; !known {
					traces[w], queue = trace, append(queue, w)
				}
			}
		}
	}
	return "", served
}

func TestEveryCrashLeavesTheOldOrTheRequestedState(t *testing.T) {
	violation, served := explore(t.Context(), "")
	if violation != "" || !served[Applied] || !served[Suspended] {
		t.Errorf("served in the states %v; %s", served, violation)
	}
}

// Without rule O1: the next start applies the decision again, and discards what clients have committed since.
//
// Without rule O2: a host returns after a week, and reverts that week.
//
// Without rule O3: after a crash, another host serves one restored database beside one that is not.
func TestEachRuleIsNeeded(t *testing.T) {
	for _, rule := range []string{"O1", "O2", "O3"} {
		if violation, _ := explore(t.Context(), rule); violation == "" {
			t.Errorf("the model is safe without rule %s", rule)
		} else {
			t.Logf("without %s: %s", rule, violation)
		}
	}
}
