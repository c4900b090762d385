package mirrortests

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// spoilAllBlobs damages every blob in the same way on all backends, and returns a function that puts the originals back.
func (d *disks) spoilAllBlobs() (restore func()) {
	originals := make(map[string][]byte)
	for i := range d.dirs {
		all := d.all(i)
		for _, path := range d.blobFiles(i) {
			originals[path] = all[path]
			wantSame(d.t, "cut", errors.Join(os.Chmod(path, 0o600), os.Truncate(path, 4)), nil)
		}
	}
	return func() {
		for path, b := range originals {
			wantSame(d.t, "restore", os.WriteFile(path, b, 0o600), nil)
		}
	}
}

// writeBlobFile replaces the first blob of backend i, which may be closed.
func (d *disks) writeBlobFile(i int, contents string) {
	path := d.blobFiles(i)[0]
	wantSame(d.t, "write", errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, []byte(contents), 0o600)), nil)
}

// Without rule Q15: a verification reports 20 findings for 150 damaged blobs, and a restart ends their warning.
func TestEveryDamagedBlobIsCountedAndOutlastsARestart(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Membership, d.cfg.StateDir = nil, t.TempDir()
		m := d.fill()
		d.addBlobs(149)
		restore := d.spoilAllBlobs()
		for _, opts := range []raidstorage.VerifyOptions{{KeepAll: true}, {}, {Repair: true}, {MaxFindings: 10}} {
			opts.Blobs = true
			wantSame(t, "findings", verify(t, m, opts).Findings, 300)
			wantContains(t, "warning", damageMessage(m), "300 places")
		}
		m = d.restartAndIdle()
		wantContains(t, "warning after a restart", damageMessage(m), "300 places")
		verify(t, m, raidstorage.VerifyOptions{})
		wantContains(t, "warning after a verification without blobs", damageMessage(m), "300 places")
		wantSame(t, "findings after a restart", verify(t, m, raidstorage.VerifyOptions{Blobs: true}).Findings, 300)
		wantContains(t, "warning after that", damageMessage(m), "300 places")

		restore()
		wantSame(t, "findings with the originals", verify(t, m, raidstorage.VerifyOptions{Blobs: true}).Findings, 0)
		wantSame(t, "warning with the originals", damageMessage(d.restartAndIdle()), "")
	})
}

func TestWarningEndsAtAStartIfTheFilesWerePutBack(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Membership, d.cfg.StateDir = nil, t.TempDir()
		m := d.fill()
		restore := d.spoilAllBlobs()
		verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "close", m.Close(), nil)
		restore()
		wantSame(t, "warning", damageMessage(d.restartAndIdle()), "")
	})
}

func TestDifferenceOutlastsARestartUntilABackendIsChosen(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cfg.AutoRecover, d.cfg.Scrub.Interval = raidstorage.AutoRecoverOff, 0
		d.writeBlobFile(0, "what the blob hXlds")
		verify(t, d.restartAndIdle(), raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		wantContains(t, "warning after a restart", damageMessage(d.restartAndIdle()), "record differs")
		d.disable("b1")
		wantSame(t, "warning after the choice", damageMessage(d.restartAndIdle()), "")
	})
}

func TestDifferenceEndsAtAStartIfTheFileWasPutBack(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cfg.AutoRecover, d.cfg.Scrub.Interval = raidstorage.AutoRecoverOff, 0
		d.cutBlob(0, 2)
		verify(t, d.restartAndIdle(), raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		wantSame(t, "warning", warnsOfDamage(d.m), true)
		d.writeBlobFile(0, "what the blob holds")
		wantSame(t, "warning after the start", damageMessage(d.restartAndIdle()), "")
	})
}

func TestPackEndsTheWarningsAboutWhatItHasRemovedOrMoved(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.fill()
		d.spoilAllBlobs()
		verify(t, m, raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "warning", warnsOfDamage(m), true)
		letPass(time.Minute)
		wantSame(t, "pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: d.tids[5], GC: true}), nil)
		letPass(time.Second)
		wantSame(t, "warning after the pack", damageMessage(m), "")
	})
}

func TestStoredOffsetsEndWithAPackOrTheirBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		w.Config.Membership, w.Config.StateDir = nil, t.TempDir()
		m := w.Start()
		tid := w.MustCommit(m, 0, "data")
		disks[0].report(7, heal.Postponed)
		m.Close()
		m = w.Start()
		letPass(time.Minute)
		wantContains(t, "warning after a restart", damageMessage(m), "offset 28672")
		wantSame(t, "pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: tid}), nil)
		wantSame(t, "warning after a pack", damageMessage(m), "")

		disks[2].report(7, heal.Postponed)
		m.Close()
		w.Config.Backends = slices.Delete(w.Config.Backends, 2, 3)
		wantSame(t, "warning without that backend", damageMessage(mirrorfixture.Open(t, w.Config)), "")
	})
}

// The shorter of two cut copies is marked with the sums of the longer one. Those must not outlast the whole file.
func TestCompletedCopyIsServedAfterTwoCutsWereCompared(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cfg.AutoRecover, d.cfg.Scrub.Interval = raidstorage.AutoRecoverOff, 0
		restore := d.spoilAllBlobs()
		d.cutBlob(0, 2)
		verify(t, d.restartAndIdle(), raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		restore()
		m := d.restartAndIdle()
		for range 4 {
			got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, d.tids[5]))
			wantSame(t, "error", err, nil)
			wantSame(t, "contents", got, "what the blob holds")
		}
		d.acceptBlobs()
		wantSame(t, "warning", damageMessage(m), "")
	})
}
