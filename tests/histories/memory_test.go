package histories_test

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// Random histories of a mirror are compared, result by result, with a simple model. They include
// commits, conflicts, undo, all kinds of reads, faults of backends and of the membership store,
// crashes, restarts and operator commands. To play more histories, or to replay one:
//
//	RAIDSTORAGE_HISTORIES=10000 go test -run TestPropertyHistories ./tests/histories
//	RAIDSTORAGE_SEED=N          go test -run TestPropertyHistories ./tests/histories
//
// Each history runs in a synctest bubble, so timeouts take no real time. A step depends only on its
// seed and the current state, but goroutine scheduling is not deterministic, so a failure may need
// several runs of its seed to reproduce.

// propHistoryTimeout is the time limit for a history, which normally takes milliseconds.
const propHistoryTimeout = 30 * time.Second

// propHead truncates a long trace.
func propHead(trace []string) []string { return trace[:min(len(trace), 300)] }

// propPlan returns the steps of the history of a seed.
func propPlan(seed uint64) []propStep {
	rng := rand.New(rand.NewPCG(seed, 0x57e95))
	steps := make([]propStep, 8+rng.IntN(40))
	for i := range steps {
		steps[i] = propStep{seed: rng.Uint64(), n: i}
	}
	return steps
}

// propPlay plays a history and returns its trace and the first violation.
func propPlay(t *testing.T, seed uint64, steps []propStep, lies propViolations) (trace []string, err error) {
	r := newPropRun(seed, lies)
	defer func() {
		if p := recover(); p != nil { // synctest detected a deadlock
			trace, err = r.soFar(), fmt.Errorf("%v", p)
			if lies.alone {
				trace = append(trace, propStacks())
			}
		}
	}()
	// Simulated time stands still while a history loops or waits for a mutex.
	dog := time.AfterFunc(propHistoryTimeout, func() {
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs after\n%s", seed, strings.Join(propHead(r.soFar()), "\n")))
	})
	defer dog.Stop()
	synctest.Test(t, func(*testing.T) { r.play(steps) })
	return r.soFar(), r.err
}

// propStacks returns the goroutine stacks of the newest bubble.
func propStacks() string {
	buf := make([]byte, 1<<22)
	all := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n")
	bubble := regexp.MustCompile(`synctest bubble (\d+)`)
	youngest, kept := 0, []string(nil)
	for _, stack := range all {
		found := bubble.FindStringSubmatch(stack)
		if found == nil || !strings.Contains(stack, "(durable)") {
			continue
		}
		n, err := strconv.Atoi(found[1])
		if err != nil || n < youngest {
			continue
		}
		if n > youngest {
			youngest, kept = n, nil
		}
		kept = append(kept, stack)
	}
	return strings.Join(kept, "\n\n")
}

// propShrink removes steps from a failing history as long as it still fails.
func propShrink(steps []propStep, tries int, fails func([]propStep) bool) []propStep {
	for size := len(steps) / 2; size > 0; size /= 2 {
		for from := 0; from+size <= len(steps) && tries > 0; tries-- {
			fewer := append(append([]propStep(nil), steps[:from]...), steps[from+size:]...)
			if fails(fewer) {
				steps = fewer
			} else {
				from += size
			}
		}
	}
	return steps
}

// propReport fails the test with the shortest failing history that it finds.
func propReport(t *testing.T, seed uint64, trace []string, err error) {
	t.Helper()
	steps := propShrink(propPlan(seed), 400, func(fewer []propStep) bool {
		_, err := propPlay(t, seed, fewer, propViolations{})
		return err != nil
	})
	for range 20 {
		if shorter, e := propPlay(t, seed, steps, propViolations{logs: true}); e != nil {
			trace, err = shorter, e
			break
		}
	}
	t.Errorf("RAIDSTORAGE_SEED=%d: %v\nthe history, without what is not needed:\n%s", seed, err, strings.Join(trace, "\n"))
}

// TestPropertyHistories plays random histories.
func TestPropertyHistories(t *testing.T) {
	t.Parallel()
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		trace, err := propPlay(t, seed, propPlan(seed), propViolations{logs: true, alone: true})
		if err != nil {
			propReport(t, seed, trace, err)
		}
		t.Logf("the whole history:\n%s", strings.Join(trace, "\n"))
		return
	}
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", seeded.Size(20, 50))
	t.Logf("%d histories from RAIDSTORAGE_SEED=%d on", count, first)
	var next atomic.Uint64
	for worker := range runtime.GOMAXPROCS(0) {
		t.Run(fmt.Sprintf("worker %d", worker), func(t *testing.T) {
			t.Parallel()
			for !t.Failed() {
				n := next.Add(1) - 1
				if n >= count {
					return
				}
				seed := first + n
				trace, err := propPlay(t, seed, propPlan(seed), propViolations{})
				if err != nil {
					propReport(t, seed, trace, err)
				}
			}
		})
	}
}
