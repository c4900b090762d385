package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onCheckedFiles runs f in simulated time, with files that repair themselves. Reads prefer the first.
func onCheckedFiles(t *testing.T, n int, f func(*testing.T, *disks)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, n)
		d.cfg = raidstorage.Config{Membership: &d.reg, ReadPolicy: raidstorage.PrimaryFirst, CacheBytes: -1}
		for i, dir := range d.dirs {
			d.cfg.Backends = append(d.cfg.Backends, filestorage.Backend(mirrorfixture.Name(i), d.file(i), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}))
		}
		f(t, d)
	})
}

func (d *disks) blobFiles(i int) (paths []string) {
	for path := range d.all(i) {
		if strings.HasSuffix(path, ".blob") {
			paths = append(paths, path)
		}
	}
	return paths
}

func TestOneMissingBlobLeadsToTheOthers(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Scrub.Interval = 30 * 24 * time.Hour
		m := d.fill()
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), 9, 0, []byte(blobRecord), strings.NewReader("never read"))
		})
		letPass(time.Minute)
		wantSame(t, "scrubs of a new mirror", m.Status().Scrub.Runs, 0)
		for _, path := range d.blobFiles(0) {
			wantSame(t, "remove", os.Remove(path), nil)
		}
		_, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, d.tids[5]))
		wantSame(t, "read", err, nil)
		letPass(time.Minute)
		wantSame(t, "blob files", len(d.blobFiles(0)), 2)
	})
}

// wantObjectAndBlob checks an object and the blob that fill has committed.
func (d *disks) wantObjectAndBlob() {
	d.t.Helper()
	mirrorfixture.WantData(d.t, d.m, 2, storagetest.Pickled("another object"))
	blob, err := mirrorfixture.ReadBlob(d.m.OpenBlob(d.t.Context(), 4, d.tids[5]))
	wantSame(d.t, "error", err, nil)
	wantSame(d.t, "blob", blob, "what the blob holds")
}

// rot damages what wantObjectAndBlob reads.
func (d *disks) rot(i int) {
	d.corruptFile(i, "another object", 0, "A")
	path := d.blobFiles(i)[0]
	wantSame(d.t, "cut", errors.Join(os.Chmod(path, 0o600), os.Truncate(path, 4)), nil)
}

func TestReadFailsUntilTheIntactBackendReturns(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.fill()
		d.disable("b2")
		d.rot(0)
		_, err := m.LoadBefore(t.Context(), 2, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load", err)
		_, err = mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, d.tids[5]))
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "blob", err)
		wantSame(t, "warning", warnsOfDamage(m), true)
		wantSame(t, "recover", m.Recover(t.Context(), "b2"), nil)
		d.wantObjectAndBlob()
		d.wantAsBefore()
		wantSame(t, "warning after the repair", warnsOfDamage(m), false)
		wantSame(t, "faults", m.Status().Backends[0].Counters.Faults, 0)
	})
}

func TestOnlyBackendIsRepairedFromTheBackup(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		backup := memstorage.New("backup")
		d.cfg.Archives = func() []raidstorage.Archive {
			return []raidstorage.Archive{{Name: "offsite", Iterate: backup.Iterate, Blobs: func(context.Context) (raidstorage.ArchivedBlobs, error) {
				return unconfirmedBlobs{backup}, nil
			}}}
		}
		_, err := raidstorage.Copy(t.Context(), backup, d.fill(), raidstorage.CopyOptions{})
		wantSame(t, "copy", err, nil)
		d.rot(0)
		d.wantObjectAndBlob()
		d.wantAsBefore()
	})
}

type unconfirmedBlobs struct{ raidstorage.BlobLoader }

func (unconfirmedBlobs) Confirmed(raidstorage.OID, raidstorage.TID) bool { return false }
func (unconfirmedBlobs) Compare(raidstorage.OID, raidstorage.TID, [32]byte) (archived, equal bool) {
	return false, false
}

func TestDamageWhileStoppedIsRepairedWithoutAFault(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		wantSame(t, "close", d.fill().Close(), nil)
		d.rot(0)
		d.m = mirrorfixture.Open(t, d.cfg)
		d.wantInSync("b1", "b2")
		d.wantObjectAndBlob()
		d.wantAsBefore()
	})
}

func TestFileThatCannotRepairItselfEndsIdentical(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		open := d.cfg.Backends[0].Open
		d.cfg.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return open(openargs.WithPeers(ctx, uselessPeers{openargs.Of(ctx).Peers}))
		}
		m := d.fill()
		d.corruptFile(0, "another object", -100, strings.Repeat("\x00", 200))
		d.wantObjectAndBlob()
		letPass(10 * time.Minute)
		wantSame(t, "reason", m.Status().Reason, "")
		saved, _ := filepath.Glob(d.file(0) + ".tr*")
		wantSame(t, "the old log is saved", len(saved) > 0, true)
		wantSame(t, "warnings", fmt.Sprint(m.Status().Warnings), "[]")
		wantSame(t, "findings", verify(t, m, raidstorage.VerifyOptions{Blobs: true, KeepAll: true}).Findings, 0)
	})
}

// uselessPeers has intact sources from which no block can be rebuilt.
type uselessPeers struct{ heal.Peers }

func (p uselessPeers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for source, err := range p.Peers.Sources(ctx) {
			if !yield(otherExtensions{source}, err) {
				return
			}
		}
	}
}

// otherExtensions changes the extensions, as a ZEO server may.
type otherExtensions struct{ heal.Source }

func (s otherExtensions) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range s.Source.Iterate(ctx, from, through) {
			if err == nil {
				txn.Extension = []byte("\x80\x03}X\x01\x00\x00\x00aNs.")
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func TestStartWithoutTheIntactBackendServesNoDamage(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		wantSame(t, "close", d.fill().Close(), nil)
		d.rot(0)
		d.cfg.StartQuorum = 1
		d.cfg.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) { return nil, os.ErrNotExist }
		_, err := mirrorfixture.Open(t, d.cfg).LoadBefore(t.Context(), 2, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load", err)
	})
}

func TestUndoIsNotReadFromABackendWithKnownDamage(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.durability, d.cfg.ReadPolicy, d.cfg.CacheBytes = filestorage.Sync, raidstorage.PrimaryFirst, -1
	m := d.fill()
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.(raidstorage.UndoTxn).Undo(t.Context(), d.tids[2])
	})
	d.corruptFile(0, "the first revision", 0, "T")
	for range m.Iterate(t.Context(), d.tids[1], d.tids[1]) { // notices the damage, but not that the undo reuses it
	}
	mirrorfixture.WantData(t, m, 1, storagetest.Pickled("the first revision", 2))
}
