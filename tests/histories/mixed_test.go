package histories_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// These histories use real files, sockets and clocks, and all kinds of backends: memory, files with
// blobs, zeoserver behind an unreliable proxy and, with the interop tag, Python's ZEO server. In
// addition to the steps of the other histories, backends are packed, recovered, reconfigured,
// modified by other programs, verified, promoted and demoted (mixed_roles_test.go), and fail
// between vote and finish, while commits continue and a scrub runs. To play more histories, or to
// replay one:
//
//	RAIDSTORAGE_HISTORIES=1000 go test -run TestPropertyMixed ./tests/histories
//	RAIDSTORAGE_SEED=N         go test -run TestPropertyMixed ./tests/histories
//
// A step depends only on its seed and the current state, but timing is not deterministic, so a
// failure may need several runs of its seed to reproduce.

// mixedDefault is the default number of histories, starting at seed 1. mixedWorkers of them run
// concurrently, because they mostly wait.
const (
	mixedDefault = 6
	mixedWorkers = 6
)

// mixedTimeout is the timeout of all backend calls.
const mixedTimeout = 2 * time.Second

// mixedHistoryTimeout is the time limit for a history, which normally takes seconds.
const mixedHistoryTimeout = 3 * time.Minute

func TestPropertyMixed(t *testing.T) {
	t.Parallel()
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		trace, err := mixedPlay(t, seed, propPlan(seed), true)
		if err != nil {
			mixedReport(t, seed, trace, err)
		}
		t.Logf("the whole history:\n%s", strings.Join(trace, "\n"))
		return
	}
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", mixedDefault)
	t.Logf("%d histories from RAIDSTORAGE_SEED=%d on", count, first)
	var next atomic.Uint64
	for worker := range mixedWorkers {
		t.Run(fmt.Sprintf("worker %d", worker), func(t *testing.T) {
			t.Parallel()
			for !t.Failed() {
				n := next.Add(1) - 1
				if n >= count {
					return
				}
				seed := first + n
				if trace, err := mixedPlay(t, seed, propPlan(seed), true); err != nil {
					t.Errorf("RAIDSTORAGE_SEED=%d: %v\n%s", seed, err, strings.Join(trace, "\n"))
				}
			}
		})
	}
}

// mixedPlay plays a history and returns its trace and the first violation.
func mixedPlay(t *testing.T, seed uint64, steps []propStep, logs bool) (trace []string, err error) {
	r := newMixedRun(t, seed, logs)
	dog := time.AfterFunc(mixedHistoryTimeout, func() {
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs after\n%s", seed, strings.Join(r.soFar(), "\n")))
	})
	defer dog.Stop()
	r.play(steps)
	return r.soFar(), r.err
}

// mixedReport fails the test with the shortest failing history that it finds.
func mixedReport(t *testing.T, seed uint64, trace []string, err error) {
	t.Helper()
	steps := propShrink(propPlan(seed), 60, func(fewer []propStep) bool {
		shorter, e := mixedPlay(t, seed, fewer, true)
		if e != nil {
			trace, err = shorter, e
		}
		return e != nil
	})
	t.Errorf("RAIDSTORAGE_SEED=%d: %v\nthe history, with %d steps:\n%s", seed, err, len(steps), strings.Join(trace, "\n"))
}

// mixedSteps are the kinds of steps with their weights.
var mixedSteps = []struct {
	weight int
	do     func(*mixedRun, *rand.Rand)
}{
	{40, (*mixedRun).commit},
	{14, (*mixedRun).read},
	{8, (*mixedRun).lists},
	{10, (*mixedRun).pack},
	{6, (*mixedRun).recover},
	{4, (*mixedRun).disable},
	{4, (*mixedRun).diverge},
	{5, (*mixedRun).change},
	{4, (*mixedRun).verify},
	{4, (*mixedRun).restart},
	{5, (*mixedRun).die},
	{10, (*mixedRun).revive},
	{6, (*mixedRun).badLine},
	{6, (*mixedRun).fault},
	{5, (*mixedRun).quiet},
	{6, (*mixedRun).promote},
	{6, (*mixedRun).demote},
	{9, (*mixedRun).replaceBySpare},
	{8, (*mixedRun).readStale},
	{4, (*mixedRun).blobDisk},
}

// play runs the steps and the final checks.
func (r *mixedRun) play(steps []propStep) {
	defer r.endAll()
	total := 0
	for _, s := range mixedSteps {
		total += s.weight
	}
	r.start()
	for _, step := range steps {
		if r.failed() {
			return
		}
		rng := rand.New(rand.NewPCG(step.seed, uint64(step.n)))
		if r.m == nil {
			r.start()
		}
		pick := rng.IntN(total)
		for _, s := range mixedSteps {
			if pick -= s.weight; pick < 0 {
				r.note("%d:", step.n)
				s.do(r, rng)
				break
			}
		}
		if r.m != nil && r.gen.killed() {
			r.note("      the mirror died")
			r.crash()
		}
		r.adopt()
		r.checkInvariants()
	}
	if !r.failed() {
		r.finalCheck()
	}
}

// checkInvariants checks that no visible transaction was rolled back.
func (r *mixedRun) checkInvariants() {
	if r.m == nil || r.failed() {
		return
	}
	last, err := r.m.LastTID(context.Background())
	switch {
	case err != nil:
		r.failf("LastTID: %w", err)
	case last < r.shown:
		r.failf("the visible tid went down from %v to %v", r.shown, last)
	case last < r.model.last():
		r.failf("the visible tid is %v, and %v was acknowledged", last, r.model.last())
	}
	r.shown = max(r.shown, last)
	r.checkRoles()
}

// bounded returns a context for one call.
func (r *mixedRun) bounded() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), 30*time.Second)
}
