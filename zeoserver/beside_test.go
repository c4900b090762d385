package zeoserver

import (
	"testing"
	"time"
)

func TestLoadsRunBesideTheReaderIfTheStorageIsSlow(t *testing.T) {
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

func TestLoadsRunBesideTheReaderOnlyIfThereAreOthers(t *testing.T) {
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
	r.observeLoad(2 * slowLoad) // the try after them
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
