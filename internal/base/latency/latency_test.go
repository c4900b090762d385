package latency

import (
	"testing"
	"time"
)

func TestQuantilesDescribeOnlyTheInterval(t *testing.T) {
	t.Parallel()
	var h Histogram
	h.Observe(time.Hour)
	before := h.Counts()
	if got := before.Quantile(0.5); got != time.Minute {
		t.Errorf("the median above the last bound is %v, want that bound", got)
	}
	for range 98 {
		h.Observe(time.Millisecond) // a bound belongs to the lower bucket
	}
	h.Observe(6 * time.Second)
	h.Observe(7 * time.Second)
	added := h.Counts().Since(before)
	if got := added.Quantile(0.5); got < 500*time.Microsecond || got > time.Millisecond {
		t.Errorf("the median is %v", got)
	}
	if got := added.Quantile(0.99); got != 7500*time.Millisecond {
		t.Errorf("the 99th percentile is %v, want the middle of its bucket", got)
	}
	if got := added.Since(added).Quantile(0.99); got != 0 {
		t.Errorf("an idle interval has the percentile %v", got)
	}
	if got := added.Since(before); got != added {
		t.Errorf("a replaced histogram has added %v, want all its counts", got)
	}
}

func BenchmarkObserve(b *testing.B) {
	var h Histogram
	for b.Loop() {
		h.Observe(time.Since(time.Now()))
	}
}

func BenchmarkSample(b *testing.B) {
	var h Histogram
	for b.Loop() {
		h.EndSample(StartSample())
	}
}
