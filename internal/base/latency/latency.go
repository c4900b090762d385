// Package latency counts durations in histograms, without locks and without a metrics library.
package latency

import (
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

const numBounds = 21

// Bounds returns the inclusive upper bounds of the buckets. A further bucket has none.
func Bounds() [numBounds]time.Duration {
	const us, ms, s = time.Microsecond, time.Millisecond, time.Second
	return [...]time.Duration{
		10 * us, 25 * us, 50 * us, 100 * us, 250 * us, 500 * us,
		ms, 2500 * us, 5 * ms, 10 * ms, 25 * ms, 50 * ms, 100 * ms, 250 * ms, 500 * ms,
		s, 2500 * ms, 5 * s, 10 * s, 25 * s, 60 * s,
	}
}

// Histogram counts durations. Its zero value is empty, and it is safe for concurrent use.
type Histogram struct {
	buckets [numBounds + 1]atomic.Uint64
	sum     atomic.Int64
}

// Observe counts d.
func (h *Histogram) Observe(d time.Duration) {
	bounds := Bounds()
	i, _ := slices.BinarySearch(bounds[:], d)
	h.buckets[i].Add(1)
	h.sum.Add(int64(d))
}

// Counts returns what h has counted so far.
func (h *Histogram) Counts() Counts {
	c := Counts{Sum: time.Duration(h.sum.Load())}
	for i := range h.buckets {
		c.Buckets[i] = h.buckets[i].Load()
	}
	return c
}

// SampleRate is the number of operations for each one that [StartSample] selects, on average.
const SampleRate = 32

// StartSample returns the current time for a random sample of its calls, and otherwise the zero time. It is
// for operations so short that reading the clock for each would slow them down.
func StartSample() time.Time {
	if rand.Uint32N(SampleRate) != 0 {
		return time.Time{}
	}
	return time.Now()
}

// EndSample counts the time since start, which [StartSample] has returned.
func (h *Histogram) EndSample(start time.Time) {
	if !start.IsZero() {
		h.Observe(time.Since(start))
	}
}

// Counts is a snapshot of a [Histogram].
type Counts struct {
	Buckets [numBounds + 1]uint64 // not cumulative
	Sum     time.Duration
}

// Total returns the number of durations.
func (c Counts) Total() (n uint64) {
	for _, count := range c.Buckets {
		n += count
	}
	return n
}

// Since returns what was counted after the snapshot earlier. If the histogram has been replaced meanwhile, that is c.
func (c Counts) Since(earlier Counts) Counts {
	added := Counts{Sum: c.Sum - earlier.Sum}
	for i, count := range c.Buckets {
		if count < earlier.Buckets[i] {
			return c
		}
		added.Buckets[i] = count - earlier.Buckets[i]
	}
	return added
}

// Quantile estimates the q-quantile as Prometheus does, by interpolating within its bucket. It returns 0 if c is empty.
func (c Counts) Quantile(q float64) time.Duration {
	rank := q * float64(c.Total())
	if rank == 0 {
		return 0
	}
	var lower time.Duration
	for i, upper := range Bounds() {
		count := float64(c.Buckets[i])
		if rank <= count {
			return lower + time.Duration(float64(upper-lower)*rank/count)
		}
		rank -= count
		lower = upper
	}
	return lower
}
