//go:build interop && compare

package interop_test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"
)

// loader is one process of loads.py.
type loader struct {
	*process
	answers *json.Decoder
}

// loaded is a loader's result. Times are in microseconds.
type loaded struct{ Loads, P50, P99 float64 }

func (l loader) answer(t *testing.T) (got loaded) {
	t.Helper()
	if err := l.answers.Decode(&got); err != nil {
		t.Fatalf("a client does not answer: %v: %s", err, l.output())
	}
	return got
}

// TestSpeedOfPythonsLoads measures uncached loads through Python's own client, from a mirror of two
// files and from a Python server with one. Both results include the client's own cost, and the
// client shares the processors with the server.
func TestSpeedOfPythonsLoads(t *testing.T) {
	const rounds, seconds = 9, 1.0
	ctx := speedContext(t)
	peer := startRunzeos(ctx, t, 1)[0]
	raid := serve(ctx, t, "-data", t.TempDir(), "-listen", freeAddress(t), "-admin", freeAddress(t))
	var all []loader
	for _, clients := range []int{1, 4} {
		for len(all) < clients {
			p := startPython(ctx, t, filepath.Join("testdata", "loads.py"), raid.zeo, peer.address)
			l := loader{p, json.NewDecoder(p.stdout)}
			l.answer(t)
			all = append(all, l)
		}
		var perSecond, p50, p99 [2][]float64
		for round := range rounds {
			for turn := range 2 {
				server := (round + turn) % 2 // alternate which server goes first
				sum := load(t, all, fmt.Sprintln(server, seconds))
				perSecond[server] = append(perSecond[server], sum.Loads/seconds)
				p50[server], p99[server] = append(p50[server], sum.P50), append(p99[server], sum.P99)
			}
		}
		t.Logf("clients %d: %5.0f/s, p50 %4.0f us, p99 %5.0f us; runzeo %5.0f/s, p50 %4.0f us, p99 %5.0f us; ratio %.2f; rounds %.0f",
			clients, median(perSecond[0]), median(p50[0]), median(p99[0]), median(perSecond[1]), median(p50[1]), median(p99[1]),
			median(perSecond[0])/median(perSecond[1]), perSecond)
	}
}

// load sends a command to all clients at once. It returns the slowest client's times.
func load(t *testing.T, all []loader, line string) (sum loaded) {
	t.Helper()
	for _, l := range all {
		if _, err := fmt.Fprint(l.stdin, line); err != nil {
			t.Fatal(err)
		}
	}
	for _, l := range all {
		got := l.answer(t)
		sum.Loads += got.Loads
		sum.P50, sum.P99 = max(sum.P50, got.P50), max(sum.P99, got.P99)
	}
	return sum
}
