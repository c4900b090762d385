package zeoserver

import (
	"testing"
	"testing/synctest"
	"time"
)

// watched returns a watch whose watchdog tells when it has found it late.
func watched(d *watchdog) (w *readerWatch, late chan time.Time) {
	w, late = new(readerWatch), make(chan time.Time, 10)
	w.timer = time.AfterFunc(time.Hour, func() {
		if w.leave(w.stalled.Load()) {
			late <- time.Now()
		}
	})
	w.timer.Stop()
	d.add(w)
	return w, late
}

// quick makes short turns for a time, in which nobody must be found late.
func quick(t *testing.T, d *watchdog, w *readerWatch, length time.Duration) {
	t.Helper()
	for begun := time.Now(); time.Since(begun) < length; {
		seq := d.enter(w)
		time.Sleep(time.Millisecond)
		if !w.leave(seq) {
			t.Fatal("a quick one was taken for late")
		}
	}
}

func TestWhoIsLateIsFoundSoon(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var d watchdog
		others, _ := watched(&d)
		w, late := watched(&d)
		last, _ := watched(&d)
		d.remove(others) // another takes its place
		for _, before := range []time.Duration{0, 10 * time.Millisecond, 10 * time.Second} {
			quick(t, &d, last, before)
			seq, begun := d.enter(w), time.Now()
			if took := (<-late).Sub(begun); took < minStallTick || took > 2*maxStallTick {
				t.Errorf("found after %v", took)
			}
			if w.leave(seq) {
				t.Error("it goes on reading")
			}
		}
		// Who hangs is looked for more often.
		seq, begun := d.enter(w), time.Now()
		if took := (<-late).Sub(begun); took > 3*minStallTick || w.leave(seq) {
			t.Errorf("the next one after %v", took)
		}
	})
}

func TestTheWatchdogRestsWithItsReaders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var d watchdog
		w, _ := watched(&d)
		for range 3 {
			quick(t, &d, w, 100*time.Millisecond)
			if !d.awake.Load() {
				t.Error("it sleeps while somebody reads")
			}
			time.Sleep(2*maxStallTick + 1)
			if d.awake.Load() {
				t.Error("it looks at readers who do nothing")
			}
		}
		d.remove(w)
		if len(d.watched) > 0 {
			t.Error("one who has gone is watched")
		}
	})
}
