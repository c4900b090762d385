//go:build interop

package interop_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// withPythonClient returns the environment for a Python process that imports zeoraid.client.
func withPythonClient(t *testing.T) []string {
	t.Helper()
	source, err := filepath.Abs("../../python")
	if err != nil {
		t.Error(err)
	}
	return append(os.Environ(), "PYTHONPATH="+source)
}

// TestPythonClient runs python/tests/client/client_tests.py, including the examples of docs/guide/client.md.
func TestPythonClient(t *testing.T) {
	t.Parallel()
	for _, run := range []struct {
		name, python string
		classes      []string
	}{
		{"ZEO 6", "RAIDSTORAGE_PYTHON", []string{"Consistency", "Commits", "Caches", "Connections", "Downloads", "Integration", "SortKeys"}},
		{"ZEO 6, timeouts", "RAIDSTORAGE_PYTHON", []string{"Failures", "NoFalseAlarms"}},
		{"ZEO 6, interrupts", "RAIDSTORAGE_PYTHON", []string{"Interrupts", "Gevent"}},
		{"ZEO 5", "RAIDSTORAGE_PYTHON5", []string{"Consistency", "Commits", "Connections", "Downloads", "Failures", "Interrupts"}},
	} {
		t.Run(run.name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			cmd := command(ctx, interpreter(t, run.python), append([]string{"../../python/tests/client/client_tests.py"}, run.classes...)...)
			cmd.Env = append(withPythonClient(t), "PATH="+filepath.Dir(build(ctx, t))+":"+os.Getenv("PATH"))
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v:\n%s", err, out)
			}
		})
	}
}

// The address of runzeo sorts between those of two hosts, so ZEO's clients would vote in opposite orders.
func TestPythonClientsVoteInOneOrder(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c := newCluster(ctx, t, "one", "two")
	addresses := []string{c.hosts[0].zeo, c.hosts[1].zeo, freeAddress(t)}
	slices.Sort(addresses)
	c.hosts[0].zeo, c.hosts[1].zeo = addresses[0], addresses[2]
	for _, h := range c.hosts {
		h.start(ctx)
	}
	c.serving(ctx)
	cmd := command(ctx, interpreter(t, "RAIDSTORAGE_PYTHON"), append([]string{"../../python/tests/client/vote_order.py"}, addresses...)...)
	cmd.Env = append(withPythonClient(t), "PATH="+filepath.Dir(c.program)+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v:\n%s", err, out)
	}
}

// TestPythonClientPassesZODBSuites runs the storage tests of ZODB and ZEO through zeoraid.client:
// a selection, or all of them if RAIDSTORAGE_CLIENT_SUITES is set.
func TestPythonClientPassesZODBSuites(t *testing.T) {
	t.Parallel()
	suites := []suite{
		{name: "ZEO 6", python: "RAIDSTORAGE_PYTHON", level: 1, least: 15, shards: 1, seconds: 200,
			match: `^testZEO\.BlobAdapted.*(Load|PackUndo|_race_load_vs)|FileStorageReconn.*(Upgrade|Verification)|test_prefetch|drop_cache`},
	}
	if os.Getenv("RAIDSTORAGE_CLIENT_SUITES") != "" {
		suites = []suite{
			{name: "ZEO 6", python: "RAIDSTORAGE_PYTHON", leaveOut: `^RaceTests`, level: 1, least: 300, shards: 3, seconds: 200},
			{name: "ZEO 6, races", python: "RAIDSTORAGE_PYTHON", match: `^RaceTests\.`, level: 10, least: 3, shards: 1, seconds: 400},
			{name: "ZEO 5", python: "RAIDSTORAGE_PYTHON5", match: storageCases + `|testConnection\.FileStorageReconn|^testZEO\.[a-z]`,
				leaveOut: slowCases, level: 1, least: 140, shards: 2, seconds: 200},
		}
	}
	for _, s := range suites {
		s.kind, s.readAhead = inMirror, true
		t.Run(s.name, s.run)
	}
}
