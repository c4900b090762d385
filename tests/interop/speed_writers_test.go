//go:build interop && compare

package interop_test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
)

// treeWriter is one process of tree.py.
type treeWriter struct {
	*process
	answers *json.Decoder
}

// written is a writer's result.
type written struct{ Commits, Conflicts, Keys int }

// TestSpeedOfTenWriters measures ten Python client processes that write to one BTree. It compares a
// mirror of two files, which resolves their conflicts without Python's classes, with a Python
// server with one file, which has the classes.
func TestSpeedOfTenWriters(t *testing.T) {
	const writers, rounds, seconds = 10, 5, 3
	ctx := speedContext(t)
	peer := startRunzeos(ctx, t, 1)[0]
	raid := serve(ctx, t, "-data", t.TempDir(), "-listen", freeAddress(t), "-admin", freeAddress(t))
	var all []treeWriter
	for n := range writers {
		p := startPython(ctx, t, filepath.Join("testdata", "tree.py"), fmt.Sprint(n), raid.zeo, peer.address)
		w := treeWriter{p, json.NewDecoder(p.stdout)}
		w.answer(t)
		all = append(all, w)
	}
	for _, keys := range []string{"random", "rising"} {
		var perSecond, conflicts [2][]float64
		var expected [2]int
		for server := range expected {
			expected[server] = write(t, all[:1], fmt.Sprintln(server, keys, 0)).Keys
		}
		for range rounds {
			for server := range expected {
				sum := write(t, all, fmt.Sprintln(server, keys, seconds))
				expected[server] += sum.Commits
				perSecond[server] = append(perSecond[server], float64(sum.Commits)/seconds)
				conflicts[server] = append(conflicts[server], float64(sum.Conflicts)/float64(sum.Commits))
			}
		}
		for server, want := range expected {
			if got := write(t, all[:1], fmt.Sprintln(server, keys, 0)).Keys; got != want {
				t.Errorf("server %d has %d %s keys, %d were committed", server, got, keys, want)
			}
		}
		ours, theirs := median(perSecond[0]), median(perSecond[1])
		t.Logf("%s keys: %5.0f/s, runzeo %5.0f/s, ratio %5.2f; conflicts for each commit %.2f, runzeo %.2f; rounds %.0f",
			keys, ours, theirs, ours/theirs, median(conflicts[0]), median(conflicts[1]), perSecond)
	}
}

// write sends a command to all writers at once.
func write(t *testing.T, all []treeWriter, line string) (sum written) {
	t.Helper()
	for _, w := range all {
		if _, err := fmt.Fprint(w.stdin, line); err != nil {
			t.Fatal(err)
		}
	}
	for _, w := range all {
		got := w.answer(t)
		sum.Commits += got.Commits
		sum.Conflicts += got.Conflicts
		sum.Keys += got.Keys
	}
	return sum
}

func (w treeWriter) answer(t *testing.T) (got written) {
	t.Helper()
	if err := w.answers.Decode(&got); err != nil {
		t.Fatalf("a writer does not answer: %v: %s", err, w.output())
	}
	return got
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}
