package mirrortests

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Otherwise the next start prefers neither backend, and a read trusts b1 if it does not find a blob.
func TestScrubDoesNotRecordABackendAsCompleteThatMayLackBlobs(t *testing.T) {
	for name, isUnread := range map[string]bool{"it cannot take them back": false, "it cannot be read": true} {
		t.Run(name, func(t *testing.T) {
			onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
				d.stop()
				d.loseAllBlobs(0)
				open := d.cfg.Backends[1].Open
				d.cfg.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) { return nil, mirrorfixture.ErrDown }
				d.m = mirrorfixture.Open(t, d.cfg)
				d.cfg.Backends[1].Open, d.cfg.Scrub.Interval = open, time.Minute
				d.reopen()
				wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
				if isUnread {
					d.faulty("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, Err: &raidstorage.UnavailableError{}})
				}
				d.awaitScrub()
				wantSame(t, "blobs of b1", d.m.Status().Membership.BlobPlaces["b1"], roster.PartialBlobs)
			})
		})
	}
}

func TestVerificationFailsIfItCannotRecordAWrongBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		tid := w.MustCommit(m, 1, "data")
		disks[1].set(func(s *checkedState) { s.rotten = tid })
		w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterFails })
		if report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{}); err == nil || len(report.Degraded) > 0 {
			t.Errorf("got %v, and the degraded backends %v", err, report.Degraded)
		}
	})
}

// startWithMarkOnB2 starts a mirror which knows that a transaction is damaged on b2.
func (w *world) startWithMarkOnB2() (*raidstorage.Mirror, []*checkedDisk) {
	disks := w.checkedDisks()
	m := w.Start()
	w.Fill(m, 20)
	m.Close()
	w.forge(1, 0, func(txn *storagetest.LogTransaction) {
		txn.Extension = string(checksum.MarkDamaged(uint64(txn.TID), nil))
	})
	m = w.Start()
	verify(w.T, m, raidstorage.VerifyOptions{KeepAll: true})
	wantSame(w.T, "warning", warnsOfDamage(m), true)
	return m, disks
}

func TestDamagedTransactionStaysKnownWhileItCannotBeReread(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, disks := w.startWithMarkOnB2()
		disks[1].onReads(func(context.Context) error { return &raidstorage.UnavailableError{} })
		verify(t, m, raidstorage.VerifyOptions{KeepAll: true})
		wantSame(t, "warning", warnsOfDamage(m), true)
	})
}

func TestWornOutDiskStaysWhileItHasTheOnlyIntactTransaction(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		_, disks := w.startWithMarkOnB2()
		for range 10 {
			disks[0].report(0, heal.Repaired)
		}
		letPass(10 * time.Minute)
		w.WantInSync("b1", "b2")
	})
}

// Otherwise its old contents would overrule a blob that a person has replaced on all in-sync backends (rule Q8).
func TestAsyncBackendIsAnOutsiderToARepair(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		w.Config.Backends[2].Role = raidstorage.RoleAsync
		w.WaitState(w.Start(), "b3", raidstorage.StateFollowing)
		isInSync := make(map[string]bool)
		for source, err := range disks[0].get().peers.Sources(t.Context()) {
			wantSame(t, "source", err, nil)
			isInSync[source.Name()] = heal.IsInSync(source)
		}
		if len(isInSync) != 2 || !isInSync["b2"] || isInSync["b3"] {
			t.Errorf("the sources count as in sync: %v", isInSync)
		}
	})
}

// slowPeers takes time to list the sources. A file remembers a failed search in proportion to that.
type slowPeers struct{ heal.Peers }

func (p slowPeers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	<-time.After(time.Second) // simulated time
	return p.Peers.Sources(ctx)
}

// The start reads the end of the log before it can reach any other copy.
func TestStartWithOneBackendDoesNotTakeItsDamageForLost(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		backup := memstorage.New("backup")
		d.cfg.Archives = func() []raidstorage.Archive { return []raidstorage.Archive{{Name: "offsite", Iterate: backup.Iterate}} }
		_, err := raidstorage.Copy(t.Context(), backup, d.fill(), raidstorage.CopyOptions{})
		wantSame(t, "copy", err, nil)
		d.stop()
		d.corruptFile(0, "another object", 0, "A")
		open := d.cfg.Backends[0].Open
		d.cfg.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return open(openargs.WithPeers(ctx, slowPeers{openargs.Of(ctx).Peers}))
		}
		mirrorfixture.WantData(t, mirrorfixture.Open(t, d.cfg), 2, storagetest.Pickled("another object"))
	})
}
