package loadgen

import "time"

// tally counts what a client does, and how long it takes.
type tally struct {
	begun   []time.Time // operations without an answer; the others are zero
	waiting int         // how many these are

	operations int64
	last       time.Time       // when the last one ended
	latencies  []time.Duration // of every step-th operation
	step       int64
}

// maxLatencies bounds the memory for the percentiles of a client.
const maxLatencies = 1 << 13

// begin counts an operation that begins now, in a place that has none.
func (t *tally) begin(place int, now time.Time) {
	t.begun[place] = now
	t.waiting++
}

// end counts the end of the operation in a place.
func (t *tally) end(place int, now time.Time) {
	if t.step = max(t.step, 1); t.operations%t.step == 0 {
		t.observe(now.Sub(t.begun[place]))
	}
	t.begun[place] = time.Time{}
	t.waiting--
	t.operations++
	t.last = now
}

// abandon has those count that have no answer.
func (t *tally) abandon(now time.Time) {
	for _, start := range t.begun {
		if !start.IsZero() {
			t.observe(now.Sub(start))
		}
	}
}

// observe takes note of a latency. If there are too many, each second one has to do.
func (t *tally) observe(d time.Duration) {
	if len(t.latencies) == maxLatencies {
		for i := range maxLatencies / 2 {
			t.latencies[i] = t.latencies[2*i]
		}
		t.latencies = t.latencies[:maxLatencies/2]
		t.step *= 2
	}
	t.latencies = append(t.latencies, d)
}
