package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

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
	url := control(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	status, out, errs := controlVerbs(t.Context(), "pack", "-to", "2020-02-15T12:00Z", "-admin", url)
	if status != 0 || !strings.Contains(out, "(2020-02-15 12:00:00 UTC)") || !strings.Contains(errs, "hint: the last transaction, "+future.String()) {
		t.Errorf("status %d\n%s%s", status, out, errs)
	}
	if hasRevision(t, c.mirror, january) || !hasRevision(t, c.mirror, february) {
		t.Error("the pack must drop January and keep February, which was current at the pack time")
	}
}
