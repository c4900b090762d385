//go:build long

package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestTimesAreNotTrustedWhileTransactionsAreDatedInTheFuture(t *testing.T) {
	e := newExampleServer(t)
	expect := func(want int, warns bool, args ...string) {
		t.Helper()
		status, out, errs := runContext(t.Context(), args...)
		if status != want || strings.Contains(out+errs, "dated in the future") != warns {
			t.Errorf("%q: status %d, want %d and a warning: %v\n%s%s", args, status, want, warns, out, errs)
		}
	}
	lastTID := func() storage.TID {
		tid, err := client(t, e.zeo).LastTID(t.Context())
		testutil.Must(t, err)
		return tid
	}
	expect(exitClean, false, "status", "-config", e.conf)
	right := lastTID()
	ahead := int(time.Now().AddDate(1, 0, 0).Sub(minuteTID(0).Time()).Minutes())
	commitRecords(t, client(t, e.zeo), ahead, "editor", "", map[storage.OID]string{exampleNews: exampleNewsRecord("ahead")})
	e.publish("work")
	work := lastTID().String()
	e.publish("mistake")
	file, blobs, backup := e.disk(1)+"/Data.fs", e.disk(1)+"/blobs", emptyArchive(t, t.TempDir()+"/archive", nil)
	expect(exitClean, false, "copy", file, "-blob-dir", blobs, backup)

	expect(exitClean, true, "status", "-config", e.conf)
	expect(exitClean, true, "details", "-config", e.conf)
	for at, warns := range map[string]bool{"now": true, work: false} {
		d := t.TempDir()
		expect(exitClean, warns, "restore", "-at", at, backup, d+"/a.fs", "-blob-dir", d+"/a")
		if log := readText(t, d+"/a.fs"); !warns && (!strings.Contains(log, "work text") || strings.Contains(log, "mistake")) {
			t.Error("the restore to a tid does not end with that transaction")
		}
		expect(exitClean, warns, "log", backup, "-until", at)
		expect(exitClean, warns, "log", file, "-since", at)
	}
	expect(exitUnknown, true, "rewind", "-config", e.conf, "-to", "now", "-yes")
	expect(exitClean, false, "rewind", "-config", e.conf, "-to", right.String())
	expect(exitClean, false, "rewind", "-config", e.conf, "-to", work, "-yes")
	e.wantNews("work")

	e.publish("another mistake")
	e.stop()
	expect(exitClean, true, "restore", "-config", e.conf, "-at", "now")
	expect(exitClean, false, "restore", "-config", e.conf, "-at", work, "-yes")
	e.start()
	e.wantNews("work")
}
