package histories_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Each history is played twice. One twin makes every change of its backends online, and the other by a
// restart. Between the changes, both meet the same outages, commands and forced starts. After each step,
// they must have the same backends in the same states, the same stored record, and the same data on each disk.
func TestChangesEndAlikeOnlineAndByRestart(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", seeded.Size(10, 30))
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		count, first = 1, seed
	}
	for seed := first; seed < first+count; seed++ {
		online, restarted := playTwin(t, seed, true), playTwin(t, seed, false)
		var steps []string
		for i, step := range online {
			steps = append(steps, step.What)
			if diff := cmp.Diff(step, restarted[i], cmpopts.EquateEmpty()); diff != "" {
				t.Errorf("RAIDSTORAGE_SEED=%d: after %s (-online +by restart):\n%s", seed, strings.Join(steps, "; "), diff)
				break
			}
		}
	}
}

const (
	twinDisks        = 7
	twinForeignDisks = 2 // the last ones, which hold other databases
	twinSteps        = 16
)

// twin is a mirror whose first backend stays healthy, so that every change is possible online.
type twin struct {
	*mirrorfixture.World
	rand   *rand.Rand
	online bool
	m      *raidstorage.Mirror
	places []twinPlace
	down   [twinDisks]bool
}

// twinPlace is a backend in the configuration.
type twinPlace struct {
	name    string
	disk    int
	role    raidstorage.Role
	options int // a change makes a reload open the same storage again
}

// twinStep is a step, and all that can be observed after it. It has no tids, because restarts skip some.
type twinStep struct {
	What     string
	Backends []string
	Record   map[string][]string
	Disks    [twinDisks][]string
}

func playTwin(t *testing.T, seed uint64, online bool) (steps []twinStep) {
	scenarioIn(t, twinDisks, func(t *testing.T, w *mirrorfixture.World) {
		tw := &twin{World: w, rand: rand.New(rand.NewPCG(seed, 0)), online: online}
		w.Config.AutoRecover, w.Config.RetryMax, w.Config.SpareAfter = raidstorage.AutoRecoverOn, time.Second, 24*time.Hour
		w.Config.RetryMin, w.Config.WriteQuorum, w.Config.StartQuorum = time.Second, 1, 1
		for disk := twinDisks - twinForeignDisks; disk < twinDisks; disk++ {
			w.MustCommit(w.Disks[disk], 0, fmt.Sprint("database ", disk))
		}
		tw.places = []twinPlace{{name: "a", disk: 0}, {name: "b", disk: 1}, {name: "c", disk: 2}}
		tw.restart()
		w.MustCommit(tw.m, 0, "root")
		for i := range twinSteps {
			w.MustCommit(tw.m, 1, fmt.Sprint("before step ", i))
			tw.settle()
			var what string
			if tw.rand.IntN(2) == 0 {
				what = tw.change()
			} else {
				what = tw.incident()
			}
			tw.settle()
			steps = append(steps, tw.observe(what))
		}
	})
	return steps
}

// settle lets simulated time pass, until every health check, retry and resync has had its turn.
func (tw *twin) settle() {
	time.Sleep(10 * time.Second)
	synctest.Wait()
}

func (tw *twin) backend(p twinPlace) raidstorage.Backend {
	return raidstorage.Backend{Name: p.name, Role: p.role, Identity: fmt.Sprint("disk ", p.disk), Open: tw.Opener(p.disk)}
}

func (tw *twin) restart(force ...string) {
	if tw.m != nil {
		tw.m.Close()
	}
	tw.Config.Backends, tw.Config.Force, tw.Config.ForceAgain = nil, force, true
	for _, p := range tw.places {
		tw.Config.Backends = append(tw.Config.Backends, tw.backend(p))
	}
	tw.m = tw.Start()
}

// unused returns a name and a disk that the configuration does not have. Both may have had an earlier use.
func (tw *twin) unused() (p twinPlace) {
	for {
		p.name, p.disk = string(rune('b'+tw.rand.IntN(5))), tw.rand.IntN(twinDisks)
		if !slices.ContainsFunc(tw.places, func(o twinPlace) bool { return o.name == p.name || o.disk == p.disk }) {
			return p
		}
	}
}

// change edits the configuration, and puts that into effect.
func (tw *twin) change() string {
	if tw.online {
		tw.restart() // so that both twins have had the same starts
		tw.settle()
	}
	before, what := slices.Clone(tw.places), tw.edit()
	if !tw.online {
		tw.restart()
		return what
	}
	c := tw.m.Settings()
	c.Backends = nil
	for _, p := range tw.places {
		b := tw.backend(p)
		if slices.ContainsFunc(before, func(o twinPlace) bool { return o.name == p.name && o.disk == p.disk && o.options == p.options }) {
			b.Open = nil
		} else {
			c.InPlace = append(c.InPlace, p.name) // a restart cannot keep the old storage serving either
		}
		c.Backends = append(c.Backends, b)
	}
	if err := tw.m.Change(tw.T.Context(), c); err != nil {
		tw.T.Fatalf("%s: %v", what, err)
	}
	return what
}

func (tw *twin) edit() string {
	fresh, role := tw.unused(), raidstorage.Role(tw.rand.IntN(3))
	kind := tw.rand.IntN(7)
	if len(tw.places) == 1 || kind == 0 && len(tw.places) < 5 {
		fresh.role = role
		tw.places = append(tw.places, fresh)
		return fmt.Sprintf("add %s on disk %d as %v", fresh.name, fresh.disk, role)
	}
	i := 1 + tw.rand.IntN(len(tw.places)-1)
	p, name := &tw.places[i], tw.places[i].name
	switch kind {
	case 0, 1:
		tw.places = slices.Delete(tw.places, i, i+1)
		return "remove " + name
	case 2:
		if slices.Contains(tw.Record().Disabled, name) { // the one difference: only a reload enables it
			return "nothing"
		}
		p.disk = fresh.disk
		return fmt.Sprintf("move %s to disk %d", name, p.disk)
	case 3:
		p.name = fresh.name
		return fmt.Sprintf("rename %s to %s", name, p.name)
	case 4:
		p.role = role
		return fmt.Sprintf("configure %s as %v", name, role)
	case 5:
		p.options++
		return "change an option of " + name
	}
	slices.Reverse(tw.places[1:])
	return "reorder"
}

// incident does something that leaves a trace in the record.
func (tw *twin) incident() string {
	if len(tw.places) == 1 {
		return "nothing"
	}
	ctx, cancel := context.WithTimeout(tw.T.Context(), time.Minute)
	defer cancel()
	p := tw.places[1+tw.rand.IntN(len(tw.places)-1)]
	result := func(command string, err error) string {
		return fmt.Sprintf("%s %s (done: %v)", command, p.name, err == nil)
	}
	switch tw.rand.IntN(7) {
	case 0, 1:
		tw.down[p.disk] = !tw.down[p.disk]
		tw.SetDown(tw.down[p.disk], mirrorfixture.Name(p.disk))
		if open := tw.Backend(mirrorfixture.Name(p.disk)); open != nil && tw.down[p.disk] {
			open.CutOff()
		}
		return fmt.Sprintf("%s is down: %v", p.name, tw.down[p.disk])
	case 2:
		return result("disable", tw.m.Disable(ctx, p.name, "by the test"))
	case 3:
		return result("recover", tw.m.Recover(ctx, p.name))
	case 4:
		return result("promote", tw.m.Promote(ctx, p.name))
	case 5:
		return result("demote", tw.m.Demote(ctx, p.name))
	}
	tw.restart("a")
	return "force a"
}

func (tw *twin) observe(what string) twinStep {
	step := twinStep{What: what}
	for _, b := range tw.m.Status().Backends {
		step.Backends = append(step.Backends, fmt.Sprintf("%s: %v, configured as %v, %v", b.Name, b.Role, b.Configured, b.State))
	}
	r := tw.Record()
	// Only a start looks at the log of a disabled or new backend, and records where it ends.
	isSeenByStart := func(name string) bool { return slices.Contains(r.New, name) || slices.Contains(r.Disabled, name) }
	step.Record = map[string][]string{
		"members": slices.Sorted(slices.Values(r.Members)), "in sync": slices.Sorted(slices.Values(r.InSync)), "disabled": slices.Sorted(slices.Values(r.Disabled)),
		"new": slices.Sorted(slices.Values(r.New)), "roles": namesIn(r.Roles), "identities": namesIn(r.Identities),
		"overruled": namesIn(r.Overruled), "held": namesIn(r.Held), "tails": namesIn(r.Tails), "reached": namesIn(r.Reached),
		"left": slices.DeleteFunc(namesIn(r.Left), isSeenByStart), "told": slices.DeleteFunc(namesIn(r.Told), isSeenByStart),
	}
	for i, disk := range tw.Disks {
		log, err := storagetest.Log(tw.T.Context(), disk)
		if err != nil {
			tw.T.Fatal(err)
		}
		for _, txn := range log {
			step.Disks[i] = append(step.Disks[i], txn.Description)
		}
	}
	return step
}

func namesIn[V any](entries map[string]V) []string { return slices.Sorted(maps.Keys(entries)) }
