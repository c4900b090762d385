package main

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The output gives the pack time, the duration, and the backends that are not packed yet.
func TestPackPrintsASummary(t *testing.T) {
	t.Parallel()
	for absent, rest := range map[string]string{"": "", "a": "; not packed yet: a"} {
		c := newMirror(t, 0)
		for _, text := range []string{strings.Repeat("x", 100<<10), "two"} {
			storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled(text)})
		}
		if absent != "" {
			if err := c.mirror.Disable(t.Context(), absent, "test"); err != nil {
				t.Fatal(err)
			}
		}
		url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
		status, out, errs := runContext(t.Context(), "pack", "-admin", url)
		want := regexp.MustCompile(`^pack: packed to [0-9a-f]{16} \(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(\.\d{9})? UTC\), ` +
			`in [0-9.]+m?s; the database shrank by 10[23] KB` + rest + "\n$")
		if status != 0 || !want.MatchString(out) {
			t.Errorf("without %q: status %d\n%s%s", absent, status, out, errs)
		}
	}
}

func TestPackDryRunShowsATable(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	for _, text := range []string{"one", "two"} {
		storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{0: storagetest.Pickled(text)})
	}
	storagetest.Commit(t, c.mirror, map[raidstorage.OID]string{1: "\x80\x03cBTrees\nOOBTree\n.\x80\x03N."})
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	status, out, errs := runContext(t.Context(), "pack", "-dry-run", "-admin", url)
	table, verdict, _ := strings.Cut(out, "pack: ")
	want := "  garbage  revisions  bytes  class\n" +
		"        0          1     74  persistent.mapping.PersistentMapping\n" +
		"        1          0     23  BTrees.OOBTree\n" +
		"        1          1     97  all\n"
	if status != 0 || table != want || errs != "" || !strings.Contains(verdict, "nothing was changed") {
		t.Errorf("status %d\n%s%s", status, out, errs)
	}
	status, out, errs = runContext(t.Context(), "pack", "-dry-run", "-days", "3", "-json", "-admin", url)
	var last admin.Message
	for line := range strings.Lines(out) {
		last = admin.Message{}
		if err := json.Unmarshal([]byte(line), &last); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
	}
	if status != 0 || errs != "" || last.Estimate == nil || last.Estimate.Objects+last.Estimate.Revisions != 0 {
		t.Errorf("status %d, %+v, %s", status, last, errs)
	}
}

// commitAt commits a revision of the root object with the tid of a given time.
func commitAt(t *testing.T, s raidstorage.Storage, at time.Time) raidstorage.TID {
	t.Helper()
	tid := raidstorage.TIDFromTime(at)
	txn, err := s.Begin(t.Context(), raidstorage.Meta{TID: tid})
	if err == nil {
		err = txn.Restore(t.Context(), raidstorage.Record{TID: tid, Data: []byte(storagetest.Pickled(at.String()))})
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return tid
}

// hasRevision reports whether the revision tid of the root object can still be read.
func hasRevision(t *testing.T, s raidstorage.Storage, tid raidstorage.TID) bool {
	rev, err := s.LoadBefore(t.Context(), 0, tid+1)
	return err == nil && rev.Serial == tid
}

func TestPackToAPointInTime(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 0)
	january := commitAt(t, c.mirror, time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC))
	february := commitAt(t, c.mirror, time.Date(2020, 2, 1, 0, 0, 0, 0, time.UTC))
	commitAt(t, c.mirror, time.Date(2020, 3, 1, 0, 0, 0, 0, time.UTC))
	future := commitAt(t, c.mirror, time.Now().AddDate(3, 0, 0))
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	status, out, errs := runContext(t.Context(), "pack", "-to", "2020-02-15T12:00Z", "-admin", url)
	if status != 0 || !strings.Contains(out, "(2020-02-15 12:00:00 UTC)") || !strings.Contains(errs, "hint: the last transaction, "+future.String()) {
		t.Errorf("status %d\n%s%s", status, out, errs)
	}
	if hasRevision(t, c.mirror, january) || !hasRevision(t, c.mirror, february) {
		t.Error("the pack must drop January and keep February, which was current at the pack time")
	}
}
