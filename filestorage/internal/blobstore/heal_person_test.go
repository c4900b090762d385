package blobstore

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// backedUp returns two replicas of blob one, and a backup of it.
func backedUp(t *testing.T, contents string) (a, b, backup *replica) {
	a, b = pair(t, contents)
	backup = new(replica).start(t, t.TempDir())
	commit(t, backup.Store, one, contents)
	backup.outside = true
	a.others, b.others = append(a.others, backup), append(b.others, backup)
	return a, b, backup
}

func (r *replica) reopen(t *testing.T, meanwhile func()) {
	t.Helper()
	closeStore(t, r.Store)
	meanwhile()
	r.start(t, filepath.Dir(r.Dir()))
}

func TestRepairKeepsTheReplacedBlob(t *testing.T) {
	a, _ := pair(t, "good")
	for i, contents := range []string{"from tape", "go", "good\x00"} {
		overwrite(t, a.path(), contents)
		wantBlob(t, a.Store, one, "good")
		if kept, err := os.ReadFile(a.faults[i].Kept); string(kept) != contents {
			t.Errorf("kept %q, %v; want %q", kept, err, contents)
		}
	}
}

func TestBlobThatCannotBeKeptIsNotReplaced(t *testing.T) {
	a, _ := pair(t, "good")
	obstacle := filepath.Join(a.Dir(), setaside.BlobDir)
	testutil.Must(t, os.WriteFile(obstacle, nil, 0o600))
	overwrite(t, a.path(), "from tape")
	wantBlob(t, a.Store, one, "good")
	wantError[*storage.UnavailableError](t, a.Verify(t.Context(), one.OID, one.TID)) // its caller would read the file
	testutil.Must(t, os.Remove(obstacle))
	a.want(t, "from tape", heal.Postponed, heal.Postponed)
	wantBlob(t, a.Store, one, "good")
	a.want(t, "good", heal.Postponed, heal.Postponed, heal.Repaired)
}

// Without rule Q8: the backup undoes a redaction on both disks, and nothing warns.
func TestBackupDoesNotOverwriteBackendsThatAgree(t *testing.T) {
	for _, replacement := range []string{"[redacted]", "name, signed", ""} {
		a, b, _ := backedUp(t, "name")
		overwrite(t, a.path(), replacement)
		overwrite(t, b.path(), replacement)
		b.outside = replacement == "" // it awaits a resync
		for _, r := range []*replica{a, b} {
			wantBlob(t, r.Store, one, "name")
			if r.want(t, replacement, heal.Lost); !r.faults[0].Undecided {
				t.Errorf("no decision is requested: %+v", r.faults[0])
			}
		}
	}
}

func TestBackupRepairsBackendsThatDoNotAgreeIndependently(t *testing.T) {
	for name, damage := range map[string]func(a, b, backup *replica){
		"other damage": func(a, b, _ *replica) { overwrite(t, b.path(), "bad") },
		"one file": func(a, b, _ *replica) {
			testutil.Must(t, errors.Join(os.Remove(b.path()), os.Link(a.path(), b.path())))
		},
		"one in sync": func(_, b, _ *replica) { b.outside = true },
		"copied by a resync": func(a, b, backup *replica) {
			b.RemoveTruncated(t.Context(), []Name{one})
			a.others = []*replica{b}
			a.wantRefused(t)
			testutil.Must(t, copyBlobTo(t, b.Store, one, a))
			a.others, a.faults = append(a.others, backup), nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b, backup := backedUp(t, "good")
			overwrite(t, a.path(), "evil")
			damage(a, b, backup)
			wantBlob(t, a.Store, one, "good")
			a.want(t, "good", heal.Repaired)
		})
	}
}

func TestBackupSuppliesNothingBesideAnUnknownLog(t *testing.T) {
	distrust := func(r *replica) {
		r.reopen(t, func() { testutil.Must(t, Distrust(t.Context(), r.opts.DataFile, r.Dir(), false)) })
	}
	a, b, _ := backedUp(t, "clear")
	for _, r := range []*replica{a, b} {
		overwrite(t, r.path(), "encrypted")
		distrust(r)
	}
	for _, r := range []*replica{a, b} {
		wantBlob(t, r.Store, one, "encrypted")
		r.want(t, "encrypted")
	}

	for _, converted := range []bool{true, false} {
		alone, _, backup := backedUp(t, "clear")
		alone.others = []*replica{backup}
		if distrust(alone); converted {
			overwrite(t, alone.path(), "encrypted")
			wantBlob(t, alone.Store, one, "encrypted")
		}
		testutil.Must(t, alone.Confirm(t.Context()))
		if overwrite(t, alone.path(), "encrypted"); converted {
			wantBlob(t, alone.Store, one, "encrypted")
		} else {
			wantBlob(t, alone.Store, one, "clear")
		}
	}
}

func TestBackupWaitsForABackendThatMayAgree(t *testing.T) {
	a, b, _ := backedUp(t, "name")
	overwrite(t, a.path(), "XXXX")
	b.down = true
	wantBlob(t, a.Store, one, "name")
	a.want(t, "XXXX", heal.Postponed)
}

func TestBackupRepairsOnlyTheDecayOfASingleBackend(t *testing.T) {
	for contents, stays := range map[string]bool{"naXe": false, "na": false, "name\x00": false, "name, signed": true, "[redacted]": true} {
		a, _, backup := backedUp(t, "name")
		a.others = []*replica{backup}
		overwrite(t, a.path(), contents)
		if wantBlob(t, a.Store, one, "name"); stays {
			a.want(t, contents, heal.Lost)
		} else {
			a.want(t, "name", heal.Repaired)
		}
	}
}

func TestFlagOfARecentFileIsIgnored(t *testing.T) {
	a, _ := pair(t, "good")
	const recent = 1 // in a table of version 0.8
	testutil.Must(t, a.dir.table.put(one, a.dir.table.get(one).with(recent)))
	overwrite(t, a.path(), "good\x00\x00")
	wantBlob(t, a.Store, one, "good")
	a.want(t, "good", heal.Repaired)
}

// Otherwise a download or a backup beside "verify -accept-damage" lists the damage again, and the command fails.
func TestBlobThatIsAcceptedDuringAReadIsNoFault(t *testing.T) {
	const replacement = "[redacted]"
	a, b, backup := backedUp(t, "name")
	overwrite(t, a.path(), replacement)
	overwrite(t, b.path(), replacement)
	backup.asked = func() {
		_, err := replaceBlob(t, a.Store, one, replacement)
		testutil.Must(t, err)
	}
	wantBlob(t, a.Store, one, replacement)
	a.want(t, replacement)
}

// reportTo are peers that pass the faults to a function.
type reportTo struct {
	*replica
	report func(heal.Fault)
}

func (p reportTo) Report(f heal.Fault) { p.report(f) }

func TestNoAcceptanceCanOvertakeTheReportOfALoss(t *testing.T) {
	a, b := pair(t, "good")
	overwrite(t, a.path(), "gold")
	overwrite(t, b.path(), "food")
	a.opts.Peers = reportTo{a, func(f heal.Fault) {
		if a.replacing.TryLock() {
			a.replacing.Unlock()
			t.Error("the file can be replaced before its loss is listed")
		}
		a.Report(f)
	}}
	a.wantRefused(t)
	a.want(t, "gold", heal.Lost)
}
