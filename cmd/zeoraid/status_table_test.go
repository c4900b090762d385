package main

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

// degraded returns a mirror with one in-sync, one failed and one asynchronous backend.
func degraded(now time.Time) admin.Mirror {
	return admin.Mirror{Name: "main", Condition: "degraded", Reason: "right: no space left on device", Backends: []admin.Backend{
		{Name: "left", Place: "/srv/a/var/filestorage/Data.fs", Role: "full", State: "in sync", SizeBytes: 13_400_000_000, FreeBytes: 52_000_000_000, DiskBytes: 1e12},
		{Name: "right", History: []admin.Change{{Time: now.Add(-time.Hour), To: "in sync"}, {Time: now.Add(-13 * time.Minute), To: "failed"},
			{Time: now.Add(-2 * time.Second), To: "recovering"}, {Time: now.Add(-time.Second), To: "failed"}}, Place: "/srv/b/var/filestorage/Data.fs", Role: "full", State: "failed", Since: now.Add(-time.Second), LagTransactions: 12,
			SizeBytes: 13_300_000_000, FreeBytes: 0, DiskBytes: 1e11, RoomWarning: "only 0 bytes of 100 GB are free at /srv/b/var/filestorage/Data.fs",
			Reason: "write /srv/b/var/filestorage/Data.fs: no space left on device", Hint: "make room on its disk; then: zeoraid recover right -wait -admin 8181"},
		{Name: "far", Place: "db2.example:8100", Role: "async", State: "following", LastTID: 1, Lag: storage.Duration(3 * time.Second), LagTransactions: 2, SizeBytes: 13_400_000_000, FreeBytes: -1, DiskBytes: -1},
	}}
}

func renderTable(width int, m admin.Mirror, now time.Time) string {
	var out bytes.Buffer
	statusTable{w: &out, width: width, now: now}.mirror(m)
	return out.String()
}

func TestBackendTableFitsTheTerminal(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	want := `mirror main is degraded: 1 of 2 backends in sync

BACKEND  LOCATION                        ROLE   STATE      LAG         SIZE   FREE
left     /srv/a/var/filestorage/Data.fs  full   in sync    none        13 GB  52 GB
right    /srv/b/var/filestorage/Data.fs  full   failed     12 commits  13 GB  0 bytes
far      db2.example:8100                async  following  3 s         13 GB  ?

right: failed for 13 min: write /srv/b/var/filestorage/Data.fs: no space left on device; only 0
  bytes of 100 GB are free at /srv/b/var/filestorage/Data.fs
make room on its disk; then:
  zeoraid recover right -wait -admin 8181

backup: none
`
	if diff := cmp.Diff(renderTable(100, degraded(now), now), want); diff != "" {
		t.Errorf("on a wide terminal (got, want):\n%s", diff)
	}
	narrow := renderTable(71, degraded(now), now)
	if !strings.Contains(narrow, "left     full   in sync") || !strings.Contains(narrow, "location of left: /srv/a/var/filestorage/Data.fs\n") {
		t.Errorf("a long location is not shown in full below the table:\n%s", narrow)
	}
	for line := range strings.Lines(narrow) {
		if n := utf8.RuneCountInString(strings.TrimSpace(line)); n > 71 {
			t.Errorf("a line has %d characters: %s", n, line)
		}
	}
}

// If the table does not fit, names are not truncated, because operators must type them.
func TestBackendListKeepsFullNamesOnANarrowTerminal(t *testing.T) {
	t.Parallel()
	m := admin.Mirror{Name: "main", Condition: "optimal", Backends: []admin.Backend{
		{Name: strings.Repeat("long", 20), Place: "/a", Role: "full", State: "in sync", SizeBytes: 4, FreeBytes: 1, DiskBytes: 2},
		{Name: "b", Role: "full", State: "in sync"},
	}}
	want := `mirror main is optimal: 2 of 2 backends
  in sync

` + strings.Repeat("long", 20) + `
  location  /a
  role      full
  state     in sync
  lag       none
  size      4 bytes
  free      1 bytes

b
  role      full
  state     in sync
  lag       none
  size      ?
  free      ?

backup: none
`
	if diff := cmp.Diff(renderTable(40, m, time.Time{}), want); diff != "" {
		t.Errorf("on a narrow terminal (got, want):\n%s", diff)
	}
}

// Untrusted text is escaped at any width.
func TestTableEscapesUntrustedText(t *testing.T) {
	t.Parallel()
	var m admin.Mirror
	poison(reflect.ValueOf(&m))
	for _, width := range []int{20, 80, 500} {
		text := renderTable(width, m, time.Time{})
		if !strings.Contains(text, `x\x1b[2J`) {
			t.Errorf("on %d columns the text is not shown:\n%s", width, text)
		}
		for line := range strings.Lines(text) {
			if line = strings.TrimSuffix(line, "\n"); strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }) || strings.HasPrefix(line, "backend a") {
				t.Errorf("on %d columns: %q", width, line)
			}
		}
	}
}

// The reason is shown even if a backend has another problem.
func TestTableShowsWhyCommitsHaveStopped(t *testing.T) {
	t.Parallel()
	m := admin.Mirror{Name: "main", Condition: "failed", Reason: "backends contradict each other", WriteQuorum: 1, Backends: []admin.Backend{
		{Name: "a", Role: "full", State: "in sync"}, {Name: "b", Role: "full", State: "in sync"}, {Name: "c", Role: "full", State: "disabled", Reason: "a new disk"},
	}}
	for _, want := range []string{"\nbackends contradict each other\n", "a new disk"} {
		if text := renderTable(80, m, time.Time{}); !strings.Contains(text, want) {
			t.Errorf("the table does not contain %q:\n%s", want, text)
		}
	}
}

// The last replica stays in sync, but its problem is shown.
func TestTableShowsTheProblemOfTheLastReplica(t *testing.T) {
	t.Parallel()
	m := admin.Mirror{Name: "main", Condition: "degraded", WriteQuorum: 1, Backends: []admin.Backend{
		{Name: "a", Role: "full", State: "in sync", Reason: "the file was removed", Hint: "bring another one back"}, {Name: "b", Role: "full", State: "disabled", Reason: "a new disk"},
	}}
	if text := renderTable(80, m, time.Time{}); !strings.Contains(text, "\na: the file was removed\nbring another one back\n") {
		t.Errorf("the table does not show the cause and the hint:\n%s", text)
	}
}

func TestTableCountsLagFromTheFailure(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	m := degraded(now)
	m.Backends[1].LastTID, m.Backends[1].Lag = 1, storage.Duration(72*time.Hour) // it failed 13 minutes ago, after an idle weekend
	if text := renderTable(100, m, now); !strings.Contains(text, "failed     13 min") {
		t.Errorf("the lag includes the idle time:\n%s", text)
	}
}

func TestStatusTableShowsHowCurrentEachBackupIs(t *testing.T) {
	t.Parallel()
	archived, later := admin.TID(minuteTID(42)), admin.TID(minuteTID(50))
	m := admin.Mirror{Name: "main", Condition: "optimal", LastTID: later, Backups: []admin.Backup{
		{Name: "near", State: admin.BackupArchiving, RestorableThrough: later},
		{Name: "far", State: admin.BackupArchiving, RestorableThrough: archived, Lag: storage.Duration(3 * time.Second)},
		{Name: "gap", State: admin.BackupFailing, RestorableThrough: archived},
		{Name: "new", State: admin.BackupStarting},
	}}
	const want = `
backup near: archiving, up to date, restorable through 2025-03-31 10:50:00 UTC
backup far: archiving, 3 s behind, restorable through 2025-03-31 10:42:00 UTC
backup gap: failing, restorable through 2025-03-31 10:42:00 UTC
backup new: starting, not up to date yet; earlier backups, if any, stay restorable
`
	if got := renderTable(100, m, time.Now()); !strings.HasSuffix(got, want) {
		t.Errorf("got:\n%s\nwant at the end:%s", got, want)
	}
	if got := renderTable(75, m, time.Now()); !strings.Contains(got, "restorable through\n  2025-03-31 10:50:00 UTC\n") {
		t.Errorf("a time is split:\n%s", got)
	}
}
