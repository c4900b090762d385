package mirrortests

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// fillWithoutSums leaves closed files like those of version 0.6, and configures a monthly scrub.
func (d *disks) fillWithoutSums(more ...func()) {
	d.cfg.Membership, d.cfg.StateDir, d.cfg.Scrub.Interval = nil, d.t.TempDir(), 30*24*time.Hour
	d.fill()
	for _, commit := range more {
		commit()
	}
	wantSame(d.t, "close", d.m.Close(), nil)
	for _, dir := range d.dirs {
		wantSame(d.t, "remove the sums", filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
			if strings.HasSuffix(path, "sums") {
				return os.Remove(path)
			}
			return err
		}), nil)
	}
}

// restartAndIdle opens the mirror again, and leaves time for a scrub.
func (d *disks) restartAndIdle() *raidstorage.Mirror {
	d.m.Close()
	d.m = mirrorfixture.Open(d.t, d.cfg)
	letPass(time.Minute)
	return d.m
}

func (d *disks) cutBlob(i int, size int64) {
	path := d.blobFiles(i)[0]
	wantSame(d.t, "cut", errors.Join(os.Chmod(path, 0o600), os.Truncate(path, size)), nil)
}

func damageHint(m *raidstorage.Mirror) string {
	for _, w := range m.Status().Warnings {
		if w.Kind == raidstorage.WarningDamage {
			return w.Hint
		}
	}
	return ""
}

func TestWarningAboutABlobLastsUntilBlobsAreCompared(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cutBlob(0, 4)
		m := d.restartAndIdle()
		wantSame(t, "the hint has -blobs", strings.Contains(damageHint(m), "-blobs"), true)
		verify(t, m, raidstorage.VerifyOptions{Repair: true})
		wantSame(t, "warning after a repair without blobs", warnsOfDamage(m), true)
		m = d.restartAndIdle()
		wantSame(t, "warning after a restart", warnsOfDamage(m), true)
		wantSame(t, "remove", os.Remove(d.blobFiles(0)[0]), nil)
		verify(t, m, raidstorage.VerifyOptions{Repair: true, Blobs: true})
		wantSame(t, "warning after the repair", warnsOfDamage(m), false)
		d.wantAsBefore()
	})
}

func TestWarningAboutARecordEndsWithoutComparingBlobs(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.fill()
		d.corruptFile(0, "another object", 0, "A")
		verify(t, m, raidstorage.VerifyOptions{KeepAll: true, Blobs: true})
		wantSame(t, "warning", warnsOfDamage(m), true)
		verify(t, m, raidstorage.VerifyOptions{Repair: true})
		wantSame(t, "warning after the repair", warnsOfDamage(m), false)
	})
}

func TestOnlyBackendGetsItsSumsFromOneScrub(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		for _, runs := range []int64{1, 0} {
			st := d.restartAndIdle().Status()
			wantSame(t, "scrubs", st.Scrub.Runs, runs)
			wantSame(t, "checked share", *st.Backends[0].Checked, 1)
		}
	})
}

func TestBlobWithoutAnIntactCopyCanBeAccepted(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m, accept := d.fill(), raidstorage.VerifyOptions{AcceptDamage: true, Blobs: true}
		d.cutBlob(0, 4)
		d.cutBlob(1, 8)
		wantSame(t, "accepted copies that differ", verify(t, m, accept).Repaired, 0)
		d.cutBlob(1, 4)
		wantSame(t, "accepted by a repair", verify(t, m, raidstorage.VerifyOptions{Repair: true, Blobs: true}).Repaired, 0)
		hint := damageHint(m)
		r := verify(t, m, accept)
		wantSame(t, "findings, repaired and warning", fmt.Sprint(r.Findings, r.Repaired, warnsOfDamage(m)), "2 2 false")
		wantSame(t, hint, strings.Contains(hint, "-accept-damage -blobs"), true)

		m = d.restartAndIdle()
		d.cutBlob(0, 1)
		blob, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, d.tids[5]))
		wantSame(t, "error", err, nil)
		wantSame(t, "the accepted blob after new damage", blob, "what")
	})
}

func TestBlobIsNotAcceptedWhileABackendIsAway(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.fill()
		d.disable("b2")
		d.cutBlob(0, 4)
		wantSame(t, "accepted", verify(t, m, raidstorage.VerifyOptions{AcceptDamage: true, Blobs: true}).Repaired, 0)
		wantSame(t, "recover", m.Recover(t.Context(), "b2"), nil)
		d.wantObjectAndBlob()
	})
}

func TestScrubRepairsWhatTransactionChecksumsProve(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.corruptFile(0, "another object", 0, "A")
		d.cfg.AutoRecover = raidstorage.AutoRecoverOff // no scrub for the missing sums
		m := d.restartAndIdle()
		for range m.Iterate(t.Context(), d.tids[3], d.tids[3]) {
		}
		letPass(time.Minute)
		st := m.Status()
		wantSame(t, "scrubs, findings, repaired and warning", fmt.Sprint(st.Scrub.Runs, st.Scrub.Findings, st.Scrub.Repaired, warnsOfDamage(m)), "1 1 1 false")
		wantSame(t, "checked share", *st.Backends[0].Checked, 1)
		d.wantAsBefore()
	})
}
