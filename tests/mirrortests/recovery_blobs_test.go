package mirrortests

import (
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Rule S16: a resync that cannot compare the blobs proves nothing about them.
func TestUncomparedBlobsStayUncomparedAfterAResync(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.forceBesideZEO()
		d.put(map[raidstorage.OID]string{siteOther: "in the new generation"})
		d.disable("b2")
		wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
		d.wantUncompared("b2")
	})
}

// b3 and b4 can be compared, and agree, but both have the blobs from before the restore.
func TestAgreementWithUncomparedBlobsClearsNoDoubt(t *testing.T) {
	onCheckedFiles(t, 3, func(t *testing.T, d *disks) {
		ctx := t.Context()
		d.forceBesideZEO()
		d.disable("b1")
		wantSame(t, "copy the old blobs", errors.Join(d.m.Add(ctx, d.emptyBackend("b4")), d.m.Recover(ctx, "b4")), nil)
		d.disable("b2")
		wantSame(t, "recover", d.m.Recover(ctx, "b3"), nil)
		d.wantUncompared("b2", "b4", "b3")
	})
}

func TestRewrittenBackendGetsTheBlobsOfTheMirror(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillSite(0)
		d.addBlobs(1)
		d.put(map[raidstorage.OID]string{0: storagetest.Pickled("root", 100)})
		d.disable("b2")
		d.packOffline(1)
		d.importDocuments(1)
		wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
		d.wantBlobFile(1, "contents of blob 0")
	})
}

// The operator may yet choose the refused backend, with its own blobs.
func TestRefusedBackendKeepsItsBlobs(t *testing.T) {
	beginGeneration := func(d *disks) { wantSame(d.t, "remove the sums", os.Remove(d.file(0)+".sums"), nil) }
	for name, c := range map[string]struct{ beforeStart, afterStart func(*disks) }{
		"the mirror's log was rewritten": {func(d *disks) { d.salvage(0) }, func(*disks) {}},
		"its own log was rewritten":      {beginGeneration, func(d *disks) { d.salvage(1) }},
		"it has foreign commits":         {beginGeneration, func(d *disks) { d.appendOffline(1) }},
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fillSite(0)
				d.addBlobs(documents)
				d.disable("b2")
				d.stop()
				d.importDocuments(0)
				c.beforeStart(d)
				d.startAndSettle("b1")
				c.afterStart(d)
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", d.m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}))
				d.wantDocuments(1, 0, 0)
			})
		})
	}
}

// Rule S12, for a backend that the quorum needs and that is therefore reopened without a resync.
func TestReopenedBackendWithoutItsBlobsIsNotInSync(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		d.cfg.WriteQuorum, d.cfg.RetryMin, d.cfg.RetryMax = 2, time.Second, time.Minute
		d.fill()
		d.reopen() // records the blob directories
		d.loseAllBlobs(1)
		d.faulty("b2").CutOff()
		letPass(time.Minute)
		d.wantServing("b1")
	})
}

func TestByteCopyDoesNotFillAFileThatTakesNoBlobs(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.AutoRecover = raidstorage.AutoRecoverOff
		d.fillFirst()
		(&byteFill{disks: d}).grow("abcde")
		wantSame(t, "add", d.m.Add(t.Context(), filestorage.Backend("b2", d.file(1), filestorage.Options{})), nil)
		wantSame(t, "unsupported", errors.Is(d.m.Recover(t.Context(), "b2"), errors.ErrUnsupported), true)
		d.wantInSync("b1")
	})
}
