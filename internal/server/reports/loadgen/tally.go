package loadgen

import "time"

// tally counts the operations of a client and samples their latency.
type tally struct {
	begun   []time.Time // start of the operation in each slot, or zero
	waiting int         // number of operations in progress

	operations int64
	last       time.Time       // when the last operation ended
	latencies  []time.Duration // of every step-th operation
	step       int64
}

// maxLatencies limits the samples per client.
const maxLatencies = 1 << 13

// begin records the start of an operation in a free slot.
func (t *tally) begin(slot int, now time.Time) {
	t.begun[slot] = now
	t.waiting++
}

// end records the end of the operation in a slot.
func (t *tally) end(slot int, now time.Time) {
	if t.step = max(t.step, 1); t.operations%t.step == 0 {
		t.observe(now.Sub(t.begun[slot]))
	}
	t.begun[slot] = time.Time{}
	t.waiting--
	t.operations++
	t.last = now
}

// abandon records the latency so far of the unanswered operations.
func (t *tally) abandon(now time.Time) {
	for _, start := range t.begun {
		if !start.IsZero() {
			t.observe(now.Sub(start))
		}
	}
}

// observe samples a latency. It halves the sampling rate when there are too many samples.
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
