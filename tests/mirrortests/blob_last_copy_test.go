package mirrortests

import (
	"context"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unrepairable offers the same interfaces as the copies that users have made of examples/wrap in 0.8.0. It is no Mender.
type unrepairable struct{ storage.Forwarder }

func (u unrepairable) Supports(capability reflect.Type) bool {
	offered := []string{"Undoer", "Historian", "BlobLoader", "BlobsBeside", "Notifier", "Truncater", "Checker", "Wrapper", "Packer",
		"GarbageFinder", "KeptFinder", "StagedPacker", "PackEstimator", "Sizer", "RecordIterator", "RoomTeller"}
	return slices.Contains(offered, capability.Name()) && u.Forwarder.Supports(capability)
}

// onUnrepairable runs f in simulated time, on a filled mirror of the wrapped files b1 and b2. spare is
// a third one with the same contents, which is no longer a backend.
func onUnrepairable(t *testing.T, f func(t *testing.T, d *disks, spare raidstorage.Backend)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		for i := range d.cfg.Backends {
			d.wrapBackend(i, func(s storage.Storage) storage.Storage { return unrepairable{storage.Forwarder{Inner: s}} })
			d.cfg.Backends[i].Identity = d.file(i)
		}
		d.cfg.WriteQuorum, d.cfg.StartQuorum = 1, 1
		d.fill()
		spare := d.cfg.Backends[2]
		wantSame(t, "remove", d.m.Remove(t.Context(), spare.Name), nil)
		d.cfg.Backends = d.cfg.Backends[:2]
		f(t, d, spare)
	})
}

func (d *disks) reopen() {
	d.stop()
	d.m = mirrorfixture.Open(d.t, d.cfg)
}

// replaceBlobDisk makes b1 rejoin without its blobs.
func (d *disks) replaceBlobDisk() {
	d.t.Helper()
	d.stop()
	d.loseAllBlobs(0)
	d.m = mirrorfixture.Open(d.t, d.cfg)
	wantSame(d.t, "recover", d.m.Recover(d.t.Context(), "b1"), nil)
	wantStates(d.t, d.m, "b1", "b2")
}

func wantLastCopy(t *testing.T, what string, err error) {
	t.Helper()
	if e := mirrorfixture.WantErr[*raidstorage.InvalidError](t, what, err); !strings.Contains(e.Reason, "disable b2 first") {
		t.Errorf("%s returned %v", what, err)
	}
}

func warnsOfLastCopy(m *raidstorage.Mirror, name string) bool {
	return slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool {
		return w.Kind == raidstorage.WarningBlobsMissing && w.Backend == name && strings.Contains(w.Message, "last copy")
	})
}

func TestUncopiedBlobsAreReportedAtOnceUntilTheyArrive(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
		name, contents := strings.TrimPrefix(d.blob(1), d.dirs[1]), "what the blob holds"
		d.replaceBlobDisk()
		d.wantMissing("1 blob file is missing")
		if record := d.m.Status().Membership; record.LostBlobs != nil {
			t.Errorf("the status calls a blob lost that b2 has: %v", record.LostBlobs)
		}
		d.reopen()
		d.wantMissing("1 blob file is missing")
		wantStates(t, d.m, "b1", "b2")

		if err := os.MkdirAll(filepath.Dir(d.dirs[0]+name), 0o700); err != nil {
			t.Fatal(err)
		}
		wantSame(t, "copy by hand", os.WriteFile(d.dirs[0]+name, []byte(contents), 0o400), nil)
		wantSame(t, "remove", d.m.Remove(t.Context(), "b2"), nil)
		idle(time.Minute)
		d.wantMissing("")
	})
}

// Without rule V21: The blob disk of B1 is replaced, and its wrapper cannot take the blobs back. The mirror is optimal, so
// the operator retires B2, and no blob is left.
func TestLastCopyOfABlobIsNotRemoved(t *testing.T) {
	t.Parallel()
	for what, then := range map[string]func(*testing.T, *disks){
		"at once":         func(*testing.T, *disks) {},
		"after a restart": func(_ *testing.T, d *disks) { d.reopen() },
		"after verifications and a restart": func(t *testing.T, d *disks) {
			idle(time.Minute)
			for _, opts := range []raidstorage.VerifyOptions{{Blobs: true, Repair: true, KeepAll: true}, {KeepAll: true}} {
				_, _ = d.m.Verify(t.Context(), opts) // they find the missing blob
			}
			d.reopen()
		},
		"while it has failed": func(t *testing.T, d *disks) {
			d.faulty("b2").CutOff()
			idle(time.Minute)
			wantStates(t, d.m, "b1")
		},
	} {
		t.Run(what, func(t *testing.T) {
			onUnrepairable(t, func(t *testing.T, d *disks, other raidstorage.Backend) {
				ctx := t.Context()
				d.replaceBlobDisk()
				then(t, d)
				change := d.m.Settings()
				change.Backends = change.Backends[:1]
				_, err := d.m.Plan(change)
				wantLastCopy(t, "plan", err)
				wantLastCopy(t, "change", d.m.Change(ctx, change))
				wantLastCopy(t, "remove", d.m.Remove(ctx, "b2"))
				wantLastCopy(t, "replace", d.m.Replace(ctx, "b2", other))

				wantSame(t, "disable", d.m.Disable(ctx, "b2", "retired"), nil)
				wantSame(t, "the warning after disable", warnsOfLastCopy(d.m, "b2"), true)
				other.Name = "b2"
				wantSame(t, "replace", d.m.Replace(ctx, "b2", other), nil)
				wantSame(t, "the warning after replace", warnsOfLastCopy(d.m, "b2"), false)
			})
		})
	}
}

func TestLastCopyThatAVerificationHasFoundIsNotRemoved(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
		d.lose(0, 4, d.tids[5])
		_, _ = d.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
		wantLastCopy(t, "remove", d.m.Remove(t.Context(), "b2"))
	})
}

func TestLastCopyIsNotRemovedBeforeTheLossIsNoticed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, d := t.Context(), newDisks(t, 2)
		d.cfg.WriteQuorum, d.cfg.StartQuorum = 1, 1
		d.fill()
		d.stop()
		d.removeBlobs(0, "0x00")
		d.m = mirrorfixture.Open(t, d.cfg)
		wantLastCopy(t, "remove", d.m.Remove(ctx, "b2"))
		wantSame(t, "disable", d.m.Disable(ctx, "b2", "retired"), nil)
		wantSame(t, "the warning", warnsOfLastCopy(d.m, "b2"), true)
	})
}

func TestSampleBeforeARemovalDoesNotWaitForAHungBackend(t *testing.T) {
	t.Parallel()
	for _, hung := range []string{"b1", "b2"} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisks(t, 2)
			d.cfg.WriteQuorum, d.cfg.StartQuorum = 1, 1
			d.wrapBackend(1, func(s storage.Storage) storage.Storage { return unrepairable{storage.Forwarder{Inner: s}} })
			d.fill()
			d.removeBlobs(0, "0x00")
			defer d.faulty(hung).Release()
			for _, call := range []storagetest.Call{storagetest.CallCurrentRecords, storagetest.CallOpenBlob} {
				d.faulty(hung).Inject(storagetest.Fault{Call: call, Kind: storagetest.HangHard, Times: 1})
			}
			change, began := d.m.Settings(), time.Now()
			change.Backends = change.Backends[:1]
			_, err := d.m.Plan(change)
			if took := time.Since(began); err != nil || took == 0 || took > time.Second/2 {
				t.Errorf("while %s hangs, the plan takes %v, and returns %v", hung, took, err)
			}
		})
	}
}

// slowLookups is a healthy backend on a busy disk.
type slowLookups struct{ storage.Forwarder }

func (s slowLookups) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	letPass(400 * time.Millisecond)
	return s.Forwarder.BlobStamp(ctx, oid, tid)
}

func TestSampleBeforeARemovalWaitsForASlowBackend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		d.cfg.WriteQuorum, d.cfg.StartQuorum = 1, 1
		d.wrapBackend(0, func(s storage.Storage) storage.Storage { return slowLookups{storage.Forwarder{Inner: s}} })
		d.fill()
		d.spreadBlobs(20, 1)
		d.removeBlobs(0, "0x00")
		wantLastCopy(t, "remove", d.m.Remove(t.Context(), "b2"))
	})
}

func TestHolderOfTheLastCopyCanReturn(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
		ctx := t.Context()
		d.replaceBlobDisk()
		wantSame(t, "disable", d.m.Disable(ctx, "b2", "maintenance"), nil)
		wantSame(t, "recover", d.m.Recover(ctx, "b2"), nil)
		wantSame(t, "the warning", warnsOfLastCopy(d.m, "b2"), false)

		renamed := d.cfg.Backends[1]
		renamed.Name = "renamed"
		wantSame(t, "rename", d.m.Replace(ctx, "b2", renamed), nil)
		wantSame(t, "recover", d.m.Recover(ctx, "renamed"), nil)
		wantSame(t, "remove the incomplete backend", d.m.Remove(ctx, "b1"), nil)
		_, err := mirrorfixture.ReadBlob(d.m.OpenBlob(ctx, 4, d.tids[5]))
		wantSame(t, "read", err, nil)
	})
}

func TestReplacementWithoutTheBlobsDoesNotRetireTheLastCopy(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, next raidstorage.Backend) {
		ctx := t.Context()
		d.loseAllBlobs(2) // only its data file was copied
		d.cfg.AutoRecover = raidstorage.AutoRecoverOn
		d.replaceBlobDisk()
		opens, open := 0, next.Open
		next.Name, next.Open = "b2", func(ctx context.Context) (raidstorage.Storage, error) {
			opens++
			return open(ctx)
		}
		wantSame(t, "replace", d.m.Replace(ctx, "b2", next), nil)
		idle(time.Second)
		wantSame(t, "automatic attempts", opens, 1)
		if reason := d.m.Status().Backends[1].Successor; !strings.Contains(reason, "last copy") {
			t.Errorf("the status of the replacement is %q", reason)
		}
		wantLastCopy(t, "recover", d.m.Recover(ctx, "b2"))

		wantSame(t, "replace with an empty storage", d.m.Replace(ctx, "b2", d.emptyBackend("b2")), nil)
		wantSame(t, "recover", d.m.Recover(ctx, "b2"), nil)
		wantSame(t, "pending replacement", d.m.Status().Backends[1].Successor, "")
		_, err := mirrorfixture.ReadBlob(d.m.OpenBlob(ctx, 4, d.tids[5]))
		wantSame(t, "read", err, nil)
	})
}

func TestRepeatedReplacementStillReportsItsUncopiedBlobs(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, next raidstorage.Backend) {
		ctx := t.Context()
		d.loseAllBlobs(2)
		open, fails := next.Open, true
		next.Name, next.Open = "b2", func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if fails {
				d.faulty("b3").Inject(storagetest.Fault{Call: storagetest.CallNewOIDs}) // the join calls it
			}
			return s, err
		}
		wantSame(t, "replace", d.m.Replace(ctx, "b2", next), nil)
		wantSame(t, "the first attempt fails", d.m.Recover(ctx, "b2") != nil, true)
		idle(time.Minute)
		d.wantMissing("")
		fails = false
		wantSame(t, "recover", d.m.Recover(ctx, "b2"), nil)
		d.wantMissing("1 blob file is missing")
	})
}

func TestBackendWithoutALastCopyLeavesFreely(t *testing.T) {
	t.Parallel()
	loseEverywhere := func(t *testing.T, d *disks) {
		d.lose(0, 4, d.tids[5])
		d.lose(1, 4, d.tids[5])
		d.replaceBlobDisk()
		idle(time.Minute)
		wantSame(t, "the blob counts as lost", d.m.Status().Membership.LostBlobs != nil, true)
	}
	for what, prepare := range map[string]func(*testing.T, *disks){
		"healthy":         func(_ *testing.T, d *disks) { idle(time.Minute); d.wantMissing("") },
		"lost everywhere": loseEverywhere,
		"lost everywhere, and it has failed": func(t *testing.T, d *disks) {
			loseEverywhere(t, d)
			d.faulty("b2").CutOff()
			idle(time.Minute)
		},
		"a pack has removed the record": func(t *testing.T, d *disks) {
			d.replaceBlobDisk()
			d.faulty("b2").CutOff()
			last := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
				return raidstorage.StoreBlob(t.Context(), txn, 4, d.tids[5], []byte(blobRecord), strings.NewReader("newer"))
			})
			wantSame(t, "pack", d.m.Pack(t.Context(), raidstorage.PackOptions{Through: last}), nil)
		},
	} {
		t.Run(what, func(t *testing.T) {
			onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
				prepare(t, d)
				change := d.m.Settings()
				change.Backends = change.Backends[:1]
				_, err := d.m.Plan(change)
				wantSame(t, "plan of the removal", err, nil)
				wantSame(t, "disable", d.m.Disable(t.Context(), "b2", "maintenance"), nil)
				wantSame(t, "the warning", warnsOfLastCopy(d.m, "b2"), false)
			})
		})
	}
}

// A verification without blobs looks for their files only on a Mender, so it cannot clear the others.
func TestVerificationOfAnotherBackendDoesNotForgetUncopiedBlobs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 2)
		d.wrapBackend(0, func(s storage.Storage) storage.Storage { return unrepairable{storage.Forwarder{Inner: s}} })
		d.fill()
		d.replaceBlobDisk()
		idle(time.Second)
		_, _ = d.m.Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: true})
		d.wantMissing("1 blob file is missing")
		d.reopen()
		wantLastCopy(t, "remove", d.m.Remove(t.Context(), "b2"))
	})
}
