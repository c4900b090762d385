package storagetest

import (
	"context"
	"fmt"
	"regexp"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// hangGrace is how long a call may outlast the context of its case.
	hangGrace = 5 * time.Second
	// afterHang limits each cleanup of a case that hangs. Most of them wait for the same lock.
	afterHang = time.Second
)

// boundedTest is the [testing.TB] of a case that runs in goroutines of its own. The real test can therefore end although
// a call ignores its context, as one does that waits for a leaked mutex.
type boundedTest struct {
	testing.TB
	ctx context.Context

	mu       sync.Mutex // guards the fields below, and keeps reports from overtaking the end of the real test
	ended    bool
	cleanups []func()
}

// runBounded runs a case and its cleanups. It fails t and abandons each of them that outlasts timeout.
func runBounded(t testing.TB, timeout time.Duration, run func(testing.TB)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	b := &boundedTest{TB: t, ctx: ctx}
	hasHung := false
	for step := func() { run(b) }; step != nil; step = b.nextCleanup() {
		if hasHung {
			b.await(step, afterHang)
		} else if !b.await(step, timeout+hangGrace) {
			t.Errorf("a call has not returned within %v, and ignores its context: %s", timeout, b.blockedCalls())
			hasHung = true
		}
		cancel() // as package testing does before the cleanups
	}
}

// await runs step in a goroutine, and reports whether it has ended within limit.
func (b *boundedTest) await(step func(), limit time.Duration) bool {
	done := make(chan struct{})
	go pprof.Do(b.ctx, pprof.Labels("case", b.label()), func(context.Context) {
		defer close(done)
		step()
	})
	select {
	case <-done:
		return true
	case <-time.After(limit):
		return false
	}
}

// label identifies the goroutines of b, and those that they start.
func (b *boundedTest) label() string { return fmt.Sprintf("%p", b) }

// blockedCalls returns the functions that the suite is waiting for, and then the stacks of their goroutines.
func (b *boundedTest) blockedCalls() string {
	var profile strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // a Builder does not fail
	callFromSuite := regexp.MustCompile(`(\S+)\+0x\w+\s+\S+\n#\s+\w+\s+\S+/storagetest\.`)
	var calls, stacks []string
	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		call := callFromSuite.FindStringSubmatch(stack)
		if call != nil && strings.Contains(stack, b.label()) {
			calls = append(calls, call[1])
			stacks = append(stacks, stack)
		}
	}
	return strings.Join(calls, ", ") + "\n" + strings.Join(stacks, "\n\n")
}

// nextCleanup removes the latest cleanup. If there is none, it returns nil, and b reports nothing more.
func (b *boundedTest) nextCleanup() func() {
	b.mu.Lock()
	defer b.mu.Unlock()
	last := len(b.cleanups) - 1
	if last < 0 {
		b.ended = true
		return nil
	}
	cleanup := b.cleanups[last]
	b.cleanups = b.cleanups[:last]
	return cleanup
}

// Context implements [testing.TB].
func (b *boundedTest) Context() context.Context { return b.ctx }

// Cleanup implements [testing.TB].
func (b *boundedTest) Cleanup(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cleanups = append(b.cleanups, f)
}

// Errorf implements [testing.TB]. An abandoned call may return after the real test has ended.
func (b *boundedTest) Errorf(format string, args ...any) {
	b.TB.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.ended {
		b.TB.Errorf(format, args...)
	}
}

// Fatalf implements [testing.TB]. Only the real test's goroutine may call its Fatalf.
func (b *boundedTest) Fatalf(format string, args ...any) {
	b.TB.Helper()
	b.Errorf(format, args...)
	runtime.Goexit()
}

// Fatal implements [testing.TB].
func (b *boundedTest) Fatal(args ...any) {
	b.TB.Helper()
	b.Fatalf("%s", fmt.Sprintln(args...))
}

// FailNow implements [testing.TB].
func (b *boundedTest) FailNow() {
	b.TB.Helper()
	b.Fatalf("the fixture has failed")
}
