package zeoserver

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// At a switchover, the standby would pass such an error on to its client instead of voting again.
func TestACallThatADisconnectCancelsIsNotAnswered(t *testing.T) {
	t.Parallel()
	s, err := New(Config{Storages: map[string]storage.Storage{"1": memstorage.New("mem")}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	nc, _ := net.Pipe()
	c := newConn(s, nc)
	c.cancel(errServerClosed) // the first step of closeAfterFlush
	call{c: c}.fail(c.ctx.Err())
	if n := c.out.queue.Len(); n > 0 {
		t.Errorf("%d bytes are queued", n)
	}
}

func TestLoadsRunConcurrentlyIfTheStorageIsSlow(t *testing.T) {
	t.Parallel()
	const quick, slow, long = slowLoad / 10, 2 * slowLoad, 10 * slowLoadTotal
	for _, c := range []struct {
		name string
		took []time.Duration
		want bool
	}{
		{"all were quick", []time.Duration{quick, quick, quick, quick, quick, quick, quick, quick}, false},
		{"one waited for a processor", []time.Duration{quick, slow, quick}, false},
		{"now and then one waited", []time.Duration{slow, slow, quick, slow, slow, quick, slow, slow, quick, slow, slow}, false},
		{"all are slow", []time.Duration{slow, slow, slow, slow, slow, slow}, true},
		{"one took very long", []time.Duration{quick, long}, true},
	} {
		var r reader
		for _, d := range c.took {
			r.observeLoad(d)
		}
		if got := r.nextIsConcurrent(false); got != c.want {
			t.Errorf("%s: the next one runs beside the reader: %v", c.name, got)
		}
	}
}

func TestLoadsRunConcurrentlyOnlyIfSeveralArePending(t *testing.T) {
	t.Parallel()
	beside := func(r *reader, loads int, alone bool) (n int) {
		for range loads {
			if r.nextIsConcurrent(alone) {
				n++
				r.concurrentLeft-- // as loadConcurrently does
			}
		}
		return n
	}
	var r reader
	r.observeLoad(2 * slowLoadTotal)
	if n := beside(&r, 10*minConcurrentRun, false); n != minConcurrentRun {
		t.Errorf("%d of several at a time, want %d", n, minConcurrentRun)
	}
	r.observeLoad(2 * slowLoad) // the probe after the concurrent run
	if n := beside(&r, 10*minConcurrentRun, false); n != 2*minConcurrentRun {
		t.Errorf("%d of several at a time after a second slow one, want %d", n, 2*minConcurrentRun)
	}
	r.observeLoad(2 * slowLoad)
	if n := beside(&r, 10*minConcurrentRun, true); n != maxSoloLoads {
		t.Errorf("%d of a client that asks for one after the other, want %d", n, maxSoloLoads)
	}
	r.observeLoad(2 * slowLoad)
	if r.nextIsConcurrent(false) {
		t.Error("what was learned before counts still")
	}
}

func TestSlowLoadsOfASingleThreadRarelyGetAGoroutine(t *testing.T) {
	t.Parallel()
	const loads = 1000
	var r reader
	concurrent := func(alone bool) (n int) {
		for range loads {
			if r.nextIsConcurrent(alone) {
				n++
				r.concurrentLeft--
			} else {
				r.observeLoad(slowLoadTotal / 2)
			}
		}
		return n
	}
	if n := concurrent(true); n > loads/10 {
		t.Errorf("%d of %d loads in a row got a goroutine", n, loads)
	}
	if n := concurrent(false); n < loads*9/10 {
		t.Errorf("only %d of %d overlapping loads got a goroutine afterwards", n, loads)
	}
}

// watched returns a watch, and a channel that receives the times at which the watchdog finds it
// stalled.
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

// quick runs short calls for a while, during which the watchdog must not fire.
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

func TestWatchdogDetectsAStalledReaderPromptly(t *testing.T) {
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
				t.Error("the stalled reader continues to read")
			}
		}
		// After a stall, the watchdog checks more often.
		seq, begun := d.enter(w), time.Now()
		if took := (<-late).Sub(begun); took > 3*minStallTick || w.leave(seq) {
			t.Errorf("the next one after %v", took)
		}
	})
}

func TestWatchdogSleepsWhileReadersAreIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var d watchdog
		w, _ := watched(&d)
		for range 3 {
			quick(t, &d, w, 100*time.Millisecond)
			if !d.awake.Load() {
				t.Error("the watchdog sleeps while a reader is active")
			}
			time.Sleep(2*maxStallTick + 1)
			if d.awake.Load() {
				t.Error("the watchdog stays awake while all readers are idle")
			}
		}
		d.remove(w)
		if len(d.watched) > 0 {
			t.Error("a removed reader is still watched")
		}
	})
}
