package mirrortests

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wantRefusedDownloads reads the blob of fill more often than there are backends.
func (d *disks) wantRefusedDownloads() {
	d.t.Helper()
	for range 2 * len(d.dirs) {
		got, err := mirrorfixture.ReadBlob(d.m.OpenBlob(d.t.Context(), 4, d.tids[5]))
		message := fmt.Sprint(err)
		if got != "" || !strings.Contains(message, "object "+raidstorage.OID(4).String()) || !strings.Contains(message, "-accept-damage") {
			d.t.Errorf("got %q, %v; want an error with the object and the remedy", got, err)
		}
	}
}

func (d *disks) acceptBlobs() {
	verify(d.t, d.m, raidstorage.VerifyOptions{Blobs: true, AcceptDamage: true})
}

// Otherwise clients get the damaged bytes, and can store them again with valid sums.
func TestBlobWithoutAnIntactCopyFailsOnlyItsDownloads(t *testing.T) {
	for _, other := range []string{"file", "server"} {
		t.Run(other, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				if other == "server" {
					d.serveLikeZEO(0)
				}
				d.fill()
				letPass(10 * time.Second)
				d.replaceBlob(0, "what the blob HOLDs")
				d.replaceBlob(1, rottenBlob)
				d.wantRefusedDownloads()
				wantStates(t, d.m, "b1", "b2")
				if other == "file" {
					d.packAgain()
				}
				d.restartWith(d.cfg.Backends...)
				d.wantRefusedDownloads()
				wantStates(t, d.m, "b1", "b2")

				d.replaceBlob(0, rottenBlob)
				d.acceptBlobs()
				d.wantDownloads(rottenBlob)
			})
		})
	}
}

func TestUndoCanCompareDamagedBlobs(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		m := d.fill()
		store := func(serial raidstorage.TID, contents string) raidstorage.TID {
			return storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
				return raidstorage.StoreBlob(t.Context(), txn, 4, serial, []byte(blobRecord), strings.NewReader(contents))
			})
		}
		undo := func(tid raidstorage.TID) raidstorage.TID {
			return storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(t.Context(), txn, tid) })
		}
		second := store(d.tids[5], "second")
		third := store(second, "third")
		d.replaceFile(d.blobFile(0, 4, second), "SECOND")
		undo(third)
		got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, undo(second)))
		wantSame(t, "the first revision", fmt.Sprint(got, err), fmt.Sprint(intactBlob, nil))
	})
}

func (d *disks) disableHolderOfIntactBlob(name string) {
	d.t.Helper()
	wantSame(d.t, "disable", d.m.Disable(d.t.Context(), name, "its disk fails"), nil)
	namesRepair := func(w raidstorage.Warning) bool {
		return w.Backend == name && strings.Contains(w.Message, "only intact copy") && strings.Contains(w.Hint, "-repair")
	}
	wantSame(d.t, "warns", slices.ContainsFunc(d.m.Status().Warnings, namesRepair), true)
}

// Otherwise clients get the cut blob after the replacement of a disk, and nothing warns.
func TestCutBlobStaysDamagedAfterTheWholeCopyHasLeft(t *testing.T) {
	for _, finder := range []string{"scrub", "keep-all", "download"} {
		t.Run(finder, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillWithoutSums()
				d.cutBlob(0, 4)
				d.cfg.WriteQuorum, d.cfg.StartQuorum = 1, 1
				if finder == "scrub" {
					d.restartAndIdle()
				} else {
					d.cfg.Scrub.BytesPerSecond = 1
					d.m = mirrorfixture.Open(t, d.cfg)
				}
				if finder == "keep-all" {
					verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
				}
				d.wantDownloads(filledBlob)
				letPass(time.Second)
				d.wantBlobFile(0, filledBlob[:4])
				d.disableHolderOfIntactBlob("b2")
				wantSame(t, "discard the disk", os.RemoveAll(d.dirs[1]), nil)
				wantSame(t, "mount a new one", os.Mkdir(d.dirs[1], 0o700), nil)
				wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
				letPass(time.Minute)
				wantStates(t, d.m, "b1", "b2")
				d.wantRefusedDownloads()
				d.wantKnownDamage(d.cfg.Backends[1], 1)
				d.wantRefusedDownloads()
			})
		})
	}
}

func TestMarkedCutBlobIsRepairedFromAnyKindOfBackend(t *testing.T) {
	for _, other := range []string{"file", "server"} {
		t.Run(other, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillWithoutSums()
				d.cutBlob(0, 4)
				if other == "server" {
					d.serveLikeZEO(1)
				}
				d.cfg.StateDir = t.TempDir()
				d.restartAndIdle()
				d.restartAndIdle()
				report := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
				wantSame(t, "the finding", strings.Contains(fmt.Sprint(report.Listed), "a cut form"), true)
				d.repair()
				d.wantBlobFile(0, filledBlob)
				d.wantDownloads(filledBlob)
				wantSame(t, "warns", warnsOfDamage(d.m), false)
			})
		})
	}
}

func TestCutBlobOnAServerIsAFindingUntilItIsCopied(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cutBlob(1, 4)
		d.serveLikeZEO(1)
		m := d.restartAndIdle()
		report := d.repair()
		wantStates(t, m, "b1", "b2")
		wantSame(t, "the finding", strings.Contains(fmt.Sprint(report.Listed), "copy the correct file"), true)
		_, file, _ := strings.Cut(d.blobFiles(1)[0], "/blobs/")
		wantSame(t, "the hint", strings.Contains(damageHint(m), "copy the correct file to "+file), true)
		d.wantDownloads(filledBlob)

		d.replaceBlob(1, filledBlob)
		d.repair()
		wantSame(t, "warns", warnsOfDamage(m), false)
	})
}

func TestDisableWarnsOfACutBlobThatOnlyADownloadHasFound(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums()
		d.cutBlob(0, 4)
		d.cfg.WriteQuorum, d.cfg.Scrub.BytesPerSecond = 1, 1
		d.m = mirrorfixture.Open(t, d.cfg)
		d.wantDownloads(filledBlob)
		d.disableHolderOfIntactBlob("b2")
	})
}
