// Package horizon finds the last packed transaction of a log. It does not import package storage,
// which uses it.
package horizon

import (
	"iter"
	"math"
)

const (
	// probeSize is how many headers each probe reads at most.
	probeSize = 16
	// The first probe is firstSpan before the end. The distance then grows by a factor of spanGrowth.
	firstSpan  = (1 << 32) / 60 // one second
	spanGrowth = 8
)

// Packed yields the tids of the packed transactions at the start of a range. It stops after an error.
type Packed[TID ~uint64] func(from, through TID) iter.Seq2[TID, error]

// Find returns the last packed transaction of a log that ends at end, or 0 if there is none. The packed
// transactions are a prefix of the log, so it bisects (rule N2).
func Find[TID ~uint64](packed Packed[TID], end TID) (TID, error) {
	if end == 0 {
		return 0, nil
	}
	sample := func(from TID) (TID, bool, error) {
		last, more, err := probe(packed(from, end), probeSize)
		if err != nil && last != 0 { // a later probe may get past the damage
			return last, true, nil
		}
		return last, more, err
	}
	known, more, err := sample(1)
	// The first probes stay near the end, where a ZEO server finds transactions faster.
	low, high, span := known, end, TID(0)
	for err == nil && more && low < high {
		from := max(low+(high-low+1)/2, min(end-min(span, end), high))
		span = max(firstSpan, min(span, math.MaxInt64/spanGrowth)*spanGrowth)
		last, further, failed := sample(from)
		err = failed
		if last == 0 {
			high = from - 1
		} else {
			known, more, low = last, further, max(last, from)
		}
	}
	if err == nil && more { // tids step back, or the log has changed
		known, _, err = probe(packed(known, end), math.MaxInt)
	}
	return known, err
}

// probe returns the last of up to n tids, or 0 if there is none. more reports whether another one follows.
func probe[TID ~uint64](tids iter.Seq2[TID, error], n int) (last TID, more bool, err error) {
	for tid, err := range tids {
		if err != nil {
			return last, false, err
		}
		if n == 0 {
			return last, true, nil
		}
		last, n = tid, n-1
	}
	return last, false, nil
}
