package pausetimer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

func TestTimerIsExactWithoutAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		timer := pausetimer.NewTimer(time.Second)
		for _, d := range []time.Duration{-time.Second, 0, 3, time.Minute + 1} {
			time.Sleep(time.Hour)
			timer.Reset(0)
			synctest.Wait() // leaves a stale value
			start := time.Now()
			timer.Reset(d)
			<-timer.C
			if took := time.Since(start); took != max(d, 0) || timer.Paused() != 0 || timer.Stop() {
				t.Errorf("a timer of %v fired after %v, paused for %v", d, took, timer.Paused())
			}
		}
		if !pausetimer.AfterFunc(time.Second, func() { t.Error("a stopped timer fired") }).Stop() {
			t.Error("Stop reports that a running timer had fired")
		}
		time.Sleep(time.Hour)
	})
}

func TestDerivedContextsReportWhyTheyEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, want := range []error{context.DeadlineExceeded, context.Canceled} {
			ctx, cancel := pausetimer.WithTimeout(t.Context(), time.Minute)
			child, cancelChild := context.WithCancel(ctx)
			if deadline, _ := child.Deadline(); time.Until(deadline) != time.Minute {
				t.Errorf("the deadline is in %v", time.Until(deadline))
			}
			if want == context.Canceled {
				cancel()
			}
			<-child.Done()
			if ctx.Err() != want || child.Err() != want || context.Cause(child) != want {
				t.Errorf("got %v, %v and cause %v, want %v", ctx.Err(), child.Err(), context.Cause(child), want)
			}
			cancelChild()
			cancel()
		}
	})
}
