package cluster_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// A forced takeover does not discard commits that were acknowledged after the operator requested
// it.
//
// Without rule H16: The operator forces one host, but another is faster. It acknowledges commits
// for a minute and dies, and the forced host discards them.
func TestForceEndsWhenAnotherHostLeadsFirst(t *testing.T) {
	t.Parallel()
	for _, atStart := range []bool{true, false} {
		name := map[bool]string{true: "forced at startup", false: "forced by a request"}[atStart]
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *simulation) {
				log := new(strings.Builder)
				one := t.host("one", logsTo(log), func(c *cluster.Config) {
					if c.Force = atStart; atStart {
						c.Election.(slowLock).h.partition() // before its first request
					}
				})
				if !atStart {
					one.awaitRole(cluster.Leads, time.Second)
					two := t.host("two")
					t.advance(time.Second)
					if err := one.HandOver(t.Context(), "two"); err != nil {
						t.Fatal(err)
					}
					two.awaitRole(cluster.Leads, time.Second)
					t.advance(2 * time.Second)
					two.crash()
				}
				one.partition() // its requests to the leader lock are lost for now
				if !atStart {
					one.Force()
				}
				two := t.host("two")
				two.awaitRole(cluster.Leads, 10*time.Second)
				one.lock.On(nil)
				t.advance(40 * time.Second) // two acknowledges transactions in this time
				two.crash()
				one.awaitRole(cluster.Leads, time.Minute)
				one.set(func(h *host) {
					if h.forced > 0 {
						t.Error("one leads by force, and two has led since")
					}
				})
				one.end()
				<-one.done
				if want := "another host has led since"; !strings.Contains(log.String(), want) {
					t.Errorf("the log does not contain %q:\n%s", want, log)
				}
			})
		})
	}
}

// Hosts that cannot lead acquire the leader lock repeatedly. That must not cancel an operator's
// request.
func TestForceOutlivesTheAttemptsOfOthers(t *testing.T) {
	simulate(t, func(t *simulation) {
		alone := func(c *cluster.Config) {
			lead := c.Lead
			c.Lead = func(ctx context.Context, t *cluster.Tenure) error {
				if !t.Forced() {
					return errors.New("the host with the only whole copy is lost")
				}
				return lead(ctx, t)
			}
		}
		one, two := t.host("one", alone), t.host("two", alone)
		t.advance(time.Minute)
		one.partition()
		one.Force()
		before, err := t.lock.Last(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		t.advance(50 * time.Second)
		if last, err := t.lock.Last(t.Context()); err != nil || last.Term == before.Term || last.Name != two.name {
			t.Fatalf("two has not tried: %+v, %v", last, err)
		}
		one.lock.On(nil)
		one.awaitRole(cluster.Leads, 2*time.Minute)
	})
}

// An operator force-starts a host that was down while others led.
func TestForceAppliesToAHostThatMissedTerms(t *testing.T) {
	simulate(t, func(t *simulation) {
		for range 3 {
			two := t.host("two")
			two.awaitRole(cluster.Leads, 2*lease)
			two.crash()
		}
		one := t.host("one", configured("b"), func(c *cluster.Config) { c.Force = true })
		one.awaitRole(cluster.Leads, 2*lease)
		one.set(func(h *host) {
			if h.forced != 1 {
				t.Errorf("host one was forced in %d terms, want 1", h.forced)
			}
		})
	})
}

// A Force that stays in a unit file applies once, until the host has been started without it.
func TestRepeatedForceAppliesOnce(t *testing.T) {
	simulate(t, func(t *simulation) {
		dir := t.TempDir()
		for i, start := range []struct{ force, want string }{
			{"", "not forced"}, {"a", "forced anew"}, {"a", "not forced"}, {"b", "forced"}, {"a", "not forced"}, {"b", "not forced"},
			{"", "not forced"}, {"a", "forced anew"}, {"a", "not forced"},
		} {
			got := "not forced"
			one := t.host("one", func(c *cluster.Config) {
				c.StateDir, c.Force, c.ForceName = dir, start.force != "", start.force
				lead := c.Lead
				c.Lead = func(ctx context.Context, t *cluster.Tenure) error {
					if t.ForcedAtStart() {
						got = "forced"
					}
					if t.ForcedAnew() {
						got += " anew"
					}
					return lead(ctx, t)
				}
			})
			one.awaitRole(cluster.Leads, 2*lease)
			one.end()
			<-one.done
			if got != start.want {
				t.Errorf("start %d, with %q: %s, want %s", i, start.force, got, start.want)
			}
		}
	})
}

// A Force that was not applied because another host led has expired. It must not take effect weeks
// later.
func TestForceExpiresOnceAnotherHostHasLed(t *testing.T) {
	simulate(t, func(t *simulation) {
		two := t.host("two")
		two.awaitRole(cluster.Leads, time.Second)
		dir := t.TempDir()
		unit := func(c *cluster.Config) { c.StateDir, c.Force, c.ForceName = dir, true, "a" }
		one := t.host("one", unit)
		t.advance(2 * time.Minute)
		one.end()
		<-one.done
		two.crash()
		one = t.host("one", unit)
		one.awaitRole(cluster.Leads, 2*lease)
		one.set(func(h *host) {
			if h.forced > 0 {
				t.Error("one leads by force")
			}
		})
	})
}

// overtakenLock lets a rival acquire the lock just after Wait has found it free.
type overtakenLock struct {
	cluster.Election
	rival chan func()
}

func (s overtakenLock) Wait(ctx context.Context) error {
	err := s.Election.Wait(ctx)
	select {
	case take := <-s.rival:
		take()
	default:
	}
	return err
}

// Until an attempt has failed, the description of its leader looks like that of a term with clients.
func TestForceOutlivesAnAttemptThatIsStillRunning(t *testing.T) {
	simulate(t, func(t *simulation) {
		rival := make(chan func(), 1)
		one := t.host("one", func(c *cluster.Config) {
			lead := c.Lead
			c.Election, c.Lead = overtakenLock{c.Election, rival}, func(ctx context.Context, t *cluster.Tenure) error {
				if !t.Forced() {
					return errors.New("a mirror refuses to start")
				}
				return lead(ctx, t)
			}
		})
		t.advance(500 * time.Millisecond) // it is backing off
		rival <- func() {
			last, _ := t.lock.Last(t.Context())
			two := cluster.Host{Name: "two", Config: last.Config}
			term, err := t.lock.Take(t.Context(), two, last.Term)
			if err != nil {
				t.Error(err)
				return
			}
			two.Idle = last.Idle + 1
			time.AfterFunc(time.Second, func() {
				if err := errors.Join(term.Describe(t.Context(), two, ""), term.Resign(t.Context())); err != nil {
					t.Error(err)
				}
			})
		}
		one.Force()
		one.awaitRole(cluster.Leads, time.Minute)
	})
}
