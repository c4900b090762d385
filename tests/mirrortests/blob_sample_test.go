package mirrortests

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"iter"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// spreadBlobs commits the objects from 16 up to end, of which one in every is a blob.
func (d *disks) spreadBlobs(end, every raidstorage.OID) raidstorage.TID {
	defer d.settle()
	return storagetest.Transact(d.t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) (err error) {
		for oid := raidstorage.OID(16); oid < end; oid++ {
			if oid%every == 0 {
				err = errors.Join(err, storage.StoreBlob(d.t.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader("blob "+oid.String())))
			} else {
				err = errors.Join(err, txn.Store(d.t.Context(), oid, 0, []byte(storagetest.Pickled("page"))))
			}
		}
		return err
	})
}

// removeBlobs is rm -rf blobs/pattern.
func (d *disks) removeBlobs(i int, pattern string) {
	paths, err := filepath.Glob(filepath.Join(d.dirs[i], "blobs", pattern))
	for _, path := range paths {
		if !strings.HasPrefix(filepath.Base(path), ".") {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	wantSame(d.t, "remove", err, nil)
}

// Otherwise the status stays healthy until the next scrub, and clients get errors after a failover.
func TestDeletedBlobsReturnWithoutAReadOrAScrub(t *testing.T) {
	for name, pattern := range map[string]string{"all": "*", "one directory": "*/*/*/*/*/*/0x02", "while stopped": "*"} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.fill()
				d.spreadBlobs(1100, 8)
				want := len(d.blobFiles(0))
				if name == "while stopped" {
					d.stop()
					d.removeBlobs(1, pattern)
					wantSame(t, "remove the sums", os.Remove(d.file(1)+blobdir.SumsSuffix), nil)
					d.m = mirrorfixture.Open(t, d.cfg)
					letPass(6 * time.Second)
				} else {
					letPass(10 * time.Second)
					d.removeBlobs(1, pattern)
					letPass(56 * time.Second)
				}
				d.wantMissing("missing on one or more backends")
				letPass(10 * time.Second)
				d.wantMissing("")
				wantSame(t, "blob files", len(d.blobFiles(1)), want)
				d.wantInSync("b1", "b2")
			})
		})
	}
}

func TestDeletedBlobsAreOnlyReportedWithoutAutoRecover(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.AutoRecover = raidstorage.AutoRecoverOff
		d.fill()
		d.spreadBlobs(136, 1)
		d.removeBlobs(1, "*")
		letPass(3 * time.Minute)
		d.wantMissing("121 blob files are")
		wantSame(t, "blob files", len(d.blobFiles(1)), 0)
		verify(t, d.m, raidstorage.VerifyOptions{})
		d.wantMissing("")
	})
}

// A read of a missing blob brings the scrub forward, so both restore the same files.
func TestVerificationBlamesNoBackendForABlobThatIsCopiedMeanwhile(t *testing.T) {
	onCheckedFiles(t, 3, func(t *testing.T, d *disks) {
		storagetest.Transact(t, d.fill(), raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 9, 0, []byte(blobRecord), bytes.NewReader(make([]byte, 1<<20)))
		})
		letPass(time.Second)
		d.removeBlobs(0, "*")
		report := verify(t, d.m, raidstorage.VerifyOptions{BytesPerSecond: 50 << 10}) // it pauses after it has read a copy
		wantSame(t, "unrepaired findings", report.Findings-report.Repaired, 0)
		letPass(time.Second)
		d.wantMissing("")
		d.wantInSync("b1", "b2", "b3")
	})
}

func TestSampleFindsRareAndEncryptedBlobs(t *testing.T) {
	for name, add := range map[string]func(*disks){
		"rare":      func(d *disks) { d.spreadBlobs(5000, 4321) },
		"encrypted": func(d *disks) { d.encryptedBlob(d.m, 20, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
				d.m = mirrorfixture.Open(t, d.cfg)
				add(d)
				for i := range d.dirs {
					d.stop()
					d.removeBlobs(i, "*")
					d.m = mirrorfixture.Open(t, d.cfg)
					letPass(15 * time.Second)
					wantSame(t, "blob files", len(d.blobFiles(i)), 1)
				}
			})
		})
	}
}

func TestBackendIsSampledWhenItReturns(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fill()
		letPass(10 * time.Second)
		d.disable("b2")
		d.removeBlobs(1, "*")
		wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
		letPass(15 * time.Second)
		wantSame(t, "blob files", len(d.blobFiles(1)), 1)
	})
}

// scanCounter counts the reads of more than one transaction.
type scanCounter struct {
	*filestorage.Storage
	scans *atomic.Int64
}

func (s scanCounter) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if from < through {
		s.scans.Add(1)
	}
	return s.Storage.Iterate(ctx, from, through)
}

// A miss would make the mirror read its whole log after every pack.
func TestSampleIgnoresBlobsThatAPackHasRemoved(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		var scans atomic.Int64
		for i := range d.dirs {
			d.wrapBackend(i, func(s storage.Storage) storage.Storage { return scanCounter{s.(*filestorage.Storage), &scans} })
		}
		m := d.fill() // its blob is garbage
		letPass(10 * time.Second)
		wantSame(t, "pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: d.tids[5] + 1, GC: true}), nil)
		_, err := m.OpenBlob(t.Context(), 4, d.tids[5])
		mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "blob", err)
		letPass(time.Second)
		scans.Store(0)
		letPass(2 * time.Minute)
		wantSame(t, "scans of the log", scans.Load(), 0)
		d.wantWarningKinds("")
	})
}

// downloadsOnly has the blob interface of a ZEO server.
type downloadsOnly struct {
	storage.Forwarder
	downloads *atomic.Int64
}

func (s downloadsOnly) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.Mender]() && s.Forwarder.Supports(capability)
}

func (s downloadsOnly) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	s.downloads.Add(1)
	return s.Forwarder.OpenBlob(ctx, oid, serial)
}

func TestSampleDownloadsFewBlobsFromAServer(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		open, downloads := d.cfg.Backends[1].Open, new(atomic.Int64)
		d.cfg.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return downloadsOnly{storage.Forwarder{Inner: s}, downloads}, err
		}
		d.fill()
		d.spreadBlobs(50, 1)
		letPass(30 * time.Second)
		downloads.Store(0)
		letPass(5 * time.Minute)
		wantSame(t, "downloads in five minutes", downloads.Load(), 10)
		d.removeBlobs(1, "*")
		letPass(time.Minute)
		d.wantMissing("missing on one or more backends")
	})
}

// blobBackup is an archive of the blobs that a mirror had.
type blobBackup struct {
	*memstorage.Storage
	listings atomic.Int64
	hangs    bool
	rotten   bool
}

func (b *blobBackup) list(ctx context.Context) (raidstorage.ArchivedBlobs, error) {
	b.listings.Add(1)
	listed := time.After(time.Second)
	if b.hangs {
		listed = nil
	}
	select {
	case <-listed:
		return b, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (b *blobBackup) Confirmed(raidstorage.OID, raidstorage.TID) bool { return true }

func (b *blobBackup) Compare(oid raidstorage.OID, tid raidstorage.TID, sum [32]byte) (archived, equal bool) {
	blob, err := mirrorfixture.ReadBlob(b.Storage.OpenBlob(context.Background(), oid, tid))
	return err == nil, sha256.Sum256([]byte(blob)) == sum
}

func (b *blobBackup) OpenBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (io.ReadCloser, error) {
	if b.rotten {
		return io.NopCloser(bytes.NewReader([]byte("rotten"))), nil
	}
	return b.Storage.OpenBlob(ctx, oid, tid)
}

// fillAndBackUp commits the blobs from 16 to 29, and copies the mirror to each backup.
func (d *disks) fillAndBackUp(backups ...*blobBackup) raidstorage.TID {
	d.cfg.Archives = func() (all []raidstorage.Archive) {
		for i, b := range backups {
			all = append(all, raidstorage.Archive{Name: mirrorfixture.Name(i), Blobs: b.list})
		}
		return all
	}
	d.fill()
	tid := d.spreadBlobs(30, 1)
	for _, b := range backups {
		b.Storage = memstorage.New("backup")
		_, err := raidstorage.Copy(d.t.Context(), b.Storage, d.m, raidstorage.CopyOptions{})
		wantSame(d.t, "copy", err, nil)
	}
	return tid
}

func TestBlobsThatNoBackendHasAreReadFromTheBackup(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		backup := new(blobBackup)
		tid := d.fillAndBackUp(&blobBackup{rotten: true}, backup)
		unarchived := d.blobs(d.m, 40)[0]
		d.disable("b1")
		d.removeBlobs(1, "*")
		var readers sync.WaitGroup
		for oid := raidstorage.OID(16); oid < 30; oid++ {
			readers.Go(func() { wantBlob(t, d.m, oid, tid) })
		}
		readers.Wait()
		letPass(time.Second)
		d.wantMissing("missing on one or more backends")
		for range 10 {
			_, err := d.m.OpenBlob(t.Context(), 40, unarchived)
			mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "a blob that the backup lacks", err)
			letPass(time.Second)
		}
		wantSame(t, "listings", backup.listings.Load(), 1)
	})
}

func TestBackupSuppliesNoBlobThatAPackHasRemoved(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		backup := new(blobBackup)
		tid := d.fillAndBackUp(backup)
		d.put(map[raidstorage.OID]string{6: storagetest.Pickled("later")})
		wantSame(t, "pack", d.m.Pack(t.Context(), raidstorage.PackOptions{Through: tid, GC: true}), nil)
		_, err := d.m.OpenBlob(t.Context(), 16, tid)
		mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "blob", err)
		wantSame(t, "listings", backup.listings.Load(), 0)
	})
}

func TestReadOfAMissingBlobOutlastsABackupThatHangs(t *testing.T) {
	onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
		d.cfg.Timeouts.Read = 2 * time.Second
		tid := d.fillAndBackUp(&blobBackup{hangs: true}, new(blobBackup))
		d.removeBlobs(0, "*")
		began := time.Now()
		for oid := raidstorage.OID(16); oid < 30; oid++ {
			wantBlob(t, d.m, oid, tid)
		}
		if took := time.Since(began); took > 8*d.cfg.Timeouts.Read {
			t.Errorf("the reads took %v", took)
		}
		d.wantInSync("b1")
	})
}
