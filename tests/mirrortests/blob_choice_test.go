package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// filledBlob is the contents of the blob that fill commits.
const filledBlob = "what the blob holds"

// wantDownloads reads that blob more often than there are backends.
func (d *disks) wantDownloads(want string) {
	d.t.Helper()
	for range 2 * len(d.dirs) {
		got, err := mirrorfixture.ReadBlob(d.m.OpenBlob(d.t.Context(), 4, d.tids[5]))
		wantSame(d.t, "download", err, nil)
		wantSame(d.t, "download", got, want)
	}
}

func (d *disks) wantBlobFile(i int, want string) {
	d.t.Helper()
	got, err := os.ReadFile(d.documentFiles(i)[0])
	wantSame(d.t, "read", err, nil)
	wantSame(d.t, "the file on "+mirrorfixture.Name(i), string(got), want)
}

func (d *disks) awaitScrub() *raidstorage.VerifyReport {
	for d.m.Status().Scrub.Runs == 0 {
		letPass(time.Second)
	}
	return d.m.Status().Scrub.Last
}

// blobServer is a backend that has neither sums nor stamps, and cannot be repaired.
type blobServer struct {
	storage.Storage
	storage.BlobLoader
}

func (d *disks) serveLikeZEO(i int) {
	open := d.cfg.Backends[i].Open
	d.cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) {
		s, err := open(openargs.WithPeers(ctx, nil))
		if err != nil {
			return nil, err
		}
		return blobServer{s, s.(storage.BlobLoader)}, nil
	}
}

// Otherwise every second download is the half that an interrupted copy has left.
func TestReadersNeverGetTheCutCopyOfABlobWithoutSums(t *testing.T) {
	for name, servers := range map[string][]int{"files": nil, "file and server": {1}, "servers": {0, 1}} {
		for cut := range 2 {
			t.Run(name+"/"+mirrorfixture.Name(cut), func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					d.fillWithoutSums()
					d.cutBlob(cut, 4)
					for _, i := range servers {
						d.serveLikeZEO(i)
					}
					d.cfg.StateDir, d.cfg.Scrub.BytesPerSecond = t.TempDir(), 100 // a first start, whose scrub takes a while
					d.m = mirrorfixture.Open(t, d.cfg)
					d.wantDownloads(filledBlob)
					d.awaitScrub()
					wantSame(t, "warns", damageHint(d.m) != "", true)
					d.wantDownloads(filledBlob)
				})
			})
		}
	}
}

func TestReadersGetTheBlobThatHasSumsInsteadOfThatOfAServer(t *testing.T) {
	for _, contents := range []string{filledBlob[:4], filledBlob + " and foreign bytes", "what the blob HOLDS"} {
		t.Run(contents, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.serveLikeZEO(0)
				d.fill()
				letPass(10 * time.Second)
				d.replaceFile(d.documentFiles(0)[0], contents)
				d.wantDownloads(filledBlob)
				d.repair()
				d.wantDownloads(filledBlob)
				d.wantBlobFile(1, filledBlob)
			})
		})
	}
}

func TestScrubDoesNotReportWhatAnOperatorHasSettledMeanwhile(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillWithoutSums(func() { d.addBlobs(30) })
		d.replaceFile(d.documentFiles(0)[0], "what the blob HOLDS")
		d.cfg.Scrub.BytesPerSecond = 50
		d.m = mirrorfixture.Open(t, d.cfg)
		for s := d.m.Status().Scrub; s.Running == nil || s.Running.Findings == 0; s = d.m.Status().Scrub {
			wantSame(t, "completed scrubs", s.Runs, 0)
			letPass(time.Second)
		}
		wantSame(t, "remove", os.Remove(d.documentFiles(0)[0]), nil)
		d.repair()
		wantSame(t, "findings of the scrub", fmt.Sprint(d.awaitScrub().Listed), "[]")
		d.wantWarningKinds("")
	})
}

// Otherwise the restore of a nightly copy, which was interrupted, cuts the blob on every disk.
func TestRestoredBlobDoesNotCutThatOfAnotherBackend(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fill()
		d.stop()
		d.cutBlob(0, 4)
		wantSame(t, "remove", errors.Join(os.Remove(d.file(0)+".sums"), os.Remove(d.file(0)+blobdir.SumsSuffix)), nil)
		d.cfg.Force, d.cfg.Scrub.BytesPerSecond = []string{"b1"}, 1 // no scrub can have found it
		d.startAndSettle("b1", "b2")
		d.wantBlobFile(1, filledBlob)
		d.wantDownloads(filledBlob)
		warning := d.tids[5].String() + ": the blob is cut short after 4 of 19 bytes"
		wantSame(t, "warns", strings.Contains(fmt.Sprint(d.m.Status().Warnings), warning), true)
		d.repair()
		d.wantBlobFile(0, filledBlob)
		d.wantWarningKinds("")
	})
}
