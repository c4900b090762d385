//go:build interop

package interop_test

import (
	"context"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// operation is a line of testdata/operations.txt, and its result or the type of its exception. The
// outcome ends with ", disconnected" if the client has lost its connection.
type operation struct{ Call, Outcome string }

// runOperations runs the table on an empty database, with the ClientStorage of a Python module.
func runOperations(ctx context.Context, t *testing.T, client, address string) (all []operation) {
	t.Helper()
	cmd := command(ctx, testutil.Python(t), "testdata/operations.py", client, address, t.TempDir())
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = withPythonClient(t), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("operations.py: %v\n%s", err, stderr.String())
	}
	testutil.Must(t, json.Unmarshal(out, &all))
	return all
}

// serveEmptyMirror serves a mirror of two files with the default settings, on the path that spec selects.
func serveEmptyMirror(ctx context.Context, t *testing.T, spec serverSpec) (address string) {
	t.Helper()
	dir := t.TempDir()
	spec.Address, spec.ClientConflictResolution = "127.0.0.1:0", true
	spec.Storages = map[string]storageSpec{"1": {Path: filepath.Join(dir, "Data.fs"), BlobDir: filepath.Join(dir, "blobs"), GC: true}}
	s, err := startServer(ctx, spec, func(ctx context.Context, _ string, spec storageSpec) (raidstorage.Storage, error) {
		return openFileMirror(ctx, spec)
	})
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, s.close()) })
	return s.address
}

// TestEveryPathAnswersAsRunzeoDoes compares the outcomes of all operations with those of the same client on runzeo.
// Concurrency, invalidations and reconnection are left to the suites of ZODB and ZEO.
func TestEveryPathAnswersAsRunzeoDoes(t *testing.T) {
	t.Parallel()
	paths := map[string]serverSpec{"direct": {}, "standby": {standby: true}, "relaying proxy": {relayed: true}, "caching proxy": {proxied: true}}
	for _, client := range []string{"ZEO.ClientStorage", "zeoraid.client"} {
		t.Run(client, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			oracle := newRunzeo(t, t.TempDir())
			oracle.start(ctx, t)
			want := withIntendedDifferences(t, runOperations(ctx, t, client, oracle.address))
			for name, spec := range paths {
				t.Run(name, func(t *testing.T) {
					for i, got := range runOperations(ctx, t, client, serveEmptyMirror(ctx, t, spec)) {
						if got != want[i] {
							t.Errorf("%s\n got: %s\nwant: %s", got.Call, got.Outcome, want[i].Outcome)
						}
					}
				})
			}
		})
	}
}

// withIntendedDifferences replaces the outcomes of runzeo from which zeoraid is meant to differ.
func withIntendedDifferences(t *testing.T, oracle []operation) []operation {
	t.Helper()
	for _, d := range intendedDifferences() {
		for _, call := range slices.Sorted(maps.Keys(d.outcomes)) {
			switch i := slices.IndexFunc(oracle, func(o operation) bool { return o.Call == call }); {
			case i < 0:
				t.Errorf("the table has no line %s", call)
			case oracle[i].Outcome == d.outcomes[call]:
				t.Errorf("%s is listed as a difference, but runzeo has the same outcome", call)
			default:
				oracle[i].Outcome = d.outcomes[call]
			}
		}
	}
	return oracle
}

func TestTheManualListsTheIntendedDifferences(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reference/compatibility.md")
	testutil.Must(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Differences from `runzeo`\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var got, want []string
	for _, item := range strings.Split(section, "\n- ")[1:] {
		got = append(got, strings.Join(strings.Fields(item), " "))
	}
	for _, d := range intendedDifferences() {
		want = append(want, d.text)
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Errorf("the page (-) and intendedDifferences (+) differ:\n%s", diff)
	}
}
