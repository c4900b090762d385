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
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// protection describes the covered share of each backend's blobs, and the warnings.
func protection(m *raidstorage.Mirror) string {
	var parts []string
	status := m.Status()
	for _, b := range status.Backends {
		if b.CheckedBlobs == nil {
			parts = append(parts, "unknown")
		} else {
			parts = append(parts, fmt.Sprint(*b.CheckedBlobs))
		}
	}
	for _, w := range status.Warnings {
		parts = append(parts, w.Kind)
	}
	return strings.Join(parts, " ")
}

// fillAndLoseBlobSums leaves a closed mirror whose first backend has lost the table of its blobs.
func (d *disks) fillAndLoseBlobSums() {
	wantSame(d.t, "lose the sums", errors.Join(d.fill().Close(), os.Remove(d.file(0)+blobdir.SumsSuffix)), nil)
}

// Without rule Q11: blobs that have lost their sums stay unchecked while the status shows full coverage, and
// one bad disk reaches clients.
func TestBlobsThatLoseTheirSumsGetThemBackWithoutAScrub(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillAndLoseBlobSums()
		d.m = mirrorfixture.Open(t, d.cfg)
		letPass(3 * time.Second)
		wantSame(t, "at first", protection(d.m), "0 1")
		letPass(10 * time.Second)
		wantSame(t, "later", protection(d.m), "1 1")

		wantSame(t, "lose them again", os.Truncate(d.file(0)+blobdir.SumsSuffix, 0), nil)
		letPass(15 * time.Second)
		wantSame(t, "a scrub has run", d.m.Status().Scrub != nil, false)
		d.rot(0)
		d.wantObjectAndBlob()
	})
}

func TestBlobThatCannotBeAdoptedRaisesAWarningUntilItIsRepaired(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillAndLoseBlobSums()
		d.cutBlob(0, 4)
		m := d.restartAndIdle()
		wantSame(t, "with copies that differ", protection(m), "0 1 data-unchecked")
		wantSame(t, "move it away", os.Remove(d.blobFiles(0)[0]), nil)
		_, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true})
		wantSame(t, "verify", err, nil)
		wantSame(t, "after the repair", protection(m), "1 1")
	})
}

func TestUncheckedBlobsRaiseNoWarningWhereNothingCouldAdoptThem(t *testing.T) {
	t.Run("one backend", func(t *testing.T) {
		onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
			d.fillAndLoseBlobSums()
			wantSame(t, "protection", protection(d.restartAndIdle()), "0")
		})
	})
	t.Run("auto-recover off", func(t *testing.T) {
		onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
			d.fillAndLoseBlobSums()
			d.cfg.AutoRecover = raidstorage.AutoRecoverOff
			wantSame(t, "protection", protection(d.restartAndIdle()), "0 1")
		})
	})
	t.Run("an orphan", func(t *testing.T) {
		onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
			d.fill()
			wantSame(t, "orphan", os.WriteFile(filepath.Join(d.dirs[0], "blobs", blobdir.File(blobdir.Bushy, 4, d.tids[5]+1)), []byte("left by a crash"), 0o400), nil)
			wantSame(t, "protection", protection(d.restartAndIdle()), "1 1")
		})
	})
}

func TestWarningAboutABlobWithoutAnIntactCopyReturnsAfterARestart(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Membership, d.cfg.StateDir, d.cfg.Scrub.Interval = nil, t.TempDir(), 30*24*time.Hour
		d.fill()
		d.cutBlob(0, 0)
		d.cutBlob(1, 0)
		d.wantRefusedDownloads()
		letPass(time.Minute)
		wantSame(t, "after a restart", protection(d.restartAndIdle()), "1 1 damage-found")
	})
}

func TestResumedScrubAdoptsNothingThatWasReplacedBehindIt(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Membership, d.cfg.StateDir, d.cfg.Scrub = nil, t.TempDir(), raidstorage.Scrub{Interval: time.Hour, BytesPerSecond: 1}
		m := d.fill()
		for s := m.Status().Scrub; s.Running == nil || s.Running.TID < d.tids[5]; s = m.Status().Scrub {
			letPass(time.Second)
		}
		d.stop()
		d.replaceBlob(0, rottenBlob)
		for _, suffix := range []string{".sums", blobdir.SumsSuffix} {
			wantSame(t, "remove", errors.Join(os.Remove(d.file(0)+suffix), os.Remove(d.file(1)+suffix)), nil)
		}
		d.cfg.Scrub.BytesPerSecond = 0
		if got := protection(d.restartAndIdle()); !strings.HasPrefix(got, "0 0 ") {
			t.Errorf("blobs that differ were adopted: %s", got)
		}
	})
}
