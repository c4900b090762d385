package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// logOfData returns a log with checksums, in which transaction 1000+i gives object i its data.
func logOfData(t *testing.T, data ...string) *logtest.Log {
	l := logtest.New(t, filestorage.Sync)
	for i := range data {
		commit(t, l.Storage, storage.Meta{TID: storage.TID(1000 + i)}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), storage.OID(i), 0, []byte(data[i]))
		})
	}
	return l
}

func TestOpenNoticesALogThatAnotherProgramHasShortenedOrChanged(t *testing.T) {
	t.Parallel()
	for name, data := range map[string][]string{"shortened": {region}, "changed": {region, "redacted"}} {
		l := logOfData(t, region, "original")
		l.Restart(func() { write(t, l.Path, read(t, logOfData(t, data...).Path)); touchLog(l) })
		if c := l.Coverage(); !c.Rewritten || !c.UncomparedImport {
			t.Errorf("%s: coverage %+v", name, c)
		}
	}
}

func TestOpenDistinguishesAConversionOfMostBlocksFromTheirDamage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		durability filestorage.Durability
		percent    int // of the log that has changed
		rewritten  bool
	}{
		"most, without checksums":   {filestorage.NoSync, 80, true},
		"most, failing a checksum":  {filestorage.Sync, 80, false},
		"all, with an old checksum": {filestorage.Sync, 100, true},
	} {
		l := logtest.New(t, c.durability)
		put(t, l.Storage, 1, region)
		l.Restart(func() {
			log := read(t, l.Path)
			l.Write(0, bytes.ReplaceAll(log[:len(log)*c.percent/100], []byte("abcdef"), []byte("ABCDEF")))
			touchLog(l)
		})
		if got := l.Coverage(); got.Rewritten != c.rewritten {
			t.Errorf("%s: coverage %+v", name, got)
		}
	}
}

func TestCopyChecksBlobsAgainstTheSumsOfVersion07OnlyBesideTheirLog(t *testing.T) {
	t.Parallel()
	for _, isTheirLog := range []bool{true, false} {
		l := newLogWithBlobDir(t, filestorage.NoSync)
		tid := putBlob(t, l.Storage, 1, "good")
		blob := filepath.Join(l.Opts.BlobDir, bushyPath(1, tid))
		l.Must(errors.Join(l.Close(), os.Remove(blob), os.WriteFile(blob, []byte("evil"), 0o600)))
		if l.Must(os.Rename(l.Path+blobdir.SumsSuffix, filepath.Join(l.Opts.BlobDir, blobdir.ReleasedSums))); !isTheirLog {
			remove(t, l.Path+".sums")
		}
		source := openBlobs(t, l.Path, filestorage.Options{ReadOnly: true})
		if _, err := readAll(source.OpenBlob(heal.ForCopy(t.Context()), 1, tid)); (heal.DamageOf(err) != nil) != isTheirLog {
			t.Errorf("beside their log: %t, got %v", isTheirLog, err)
		}
	}
}

// markerWatcher records whether the marker of a rewritten log was there at an fsync of its directory.
type markerWatcher struct {
	filestorage.DirOps
	marker  string
	durable bool
}

func (d *markerWatcher) SyncDir(path string) error {
	_, err := os.Stat(d.marker)
	d.durable = err == nil
	return d.DirOps.SyncDir(path)
}

func TestRewriteThatAReadFindsEndsAllRepairsAndIsMarkedDurably(t *testing.T) {
	t.Parallel()
	l, converted := logOfData(t, region, "original", region), read(t, logOfData(t, region, "redacted", region).Path)
	l.Replica()
	l.Restart(func() { touchLog(l) })
	disk := &markerWatcher{DirOps: filestorage.OSDir(), marker: l.Path + ".rewritten"}
	l.SetDir(disk)
	l.Write(0, converted) // where the sample of the open has not looked
	wantRefused := func(oid storage.OID) {
		if rev, err := l.LoadBefore(t.Context(), oid, storage.MaxTID); err == nil {
			t.Errorf("object %v reads as %.10q", oid, rev.Data)
		}
	}
	wantRefused(1)
	l.Rot("0123")
	before := read(t, l.Path)
	wantRefused(0)
	if l.Must(l.Close()); !disk.durable || !bytes.Equal(read(t, l.Path), before) {
		t.Errorf("the file was changed, or the marker is not durable: %t", disk.durable)
	}
	if _, err := os.Stat(l.Path + ".index"); err == nil {
		t.Error("the index of the earlier log is left")
	}
}

// overtakenSave runs a function before the first save of the sums alone is installed, and fails later ones.
type overtakenSave struct {
	filestorage.DirOps
	filestorage.File
	meanwhile func()
}

func (d *overtakenSave) Create(path string) (_ filestorage.File, err error) {
	if filepath.Base(path) != "Data.fs.sums.new" {
		return d.DirOps.Create(path)
	}
	if d.File != nil {
		return nil, errors.ErrUnsupported
	}
	d.File, err = d.DirOps.Create(path)
	return d, err
}

func (d *overtakenSave) Close() error {
	d.meanwhile()
	return d.File.Close()
}

// After a crash, these sums would be checked against other transactions.
func TestSumsFromBeforeAPackOrATruncationAreNotSaved(t *testing.T) {
	t.Parallel()
	for _, packs := range []bool{true, false} {
		l := logtest.New(t, filestorage.NoSync)
		first, last := put(t, l.Storage, 0, "first"), put(t, l.Storage, 0, "second")
		var change sync.WaitGroup
		var saved []byte
		before := len(read(t, l.Path))
		l.SetDir(&overtakenSave{DirOps: filestorage.OSDir(), meanwhile: func() {
			if packs {
				l.Must(l.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}))
			} else { // it waits for this save before it makes its own
				change.Go(func() { _ = l.TruncateAfter(t.Context(), first, last) })
			}
			testutil.Eventually(t, time.Minute, time.Millisecond, "the log to shrink", func() bool { return len(read(t, l.Path)) < before })
			saved, _ = os.ReadFile(l.Path + ".sums")
		}})
		_ = native.Of(l.Storage).Sums.MarkTarget(t.Context()) // it saves the sums
		change.Wait()
		if now, _ := os.ReadFile(l.Path + ".sums"); !bytes.Equal(now, saved) {
			t.Errorf("pack: %t; the outdated sums were installed", packs)
		}
	}
}

// unreadableByte fails the reads that include the offset at.
type unreadableByte struct {
	filestorage.File
	at int64
}

func (f *unreadableByte) ReadAt(b []byte, off int64) (int, error) {
	if off <= f.at && f.at < off+int64(len(b)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func TestBadSectorOfAReorderedSourceDoesNotReadAsZeros(t *testing.T) {
	t.Parallel()
	inOrder := func(oids ...storage.OID) *logtest.Log {
		l := logtest.New(t, filestorage.NoSync)
		commit(t, l.Storage, storage.Meta{TID: 1000}, func(txn storage.Txn) error {
			return errors.Join(txn.Store(t.Context(), oids[0], 0, []byte("page")), txn.Store(t.Context(), oids[1], 0, []byte("page")))
		})
		commit(t, l.Storage, storage.Meta{TID: 1001}, func(txn storage.Txn) error { return txn.Store(t.Context(), 3, 0, []byte(region)) })
		l.Must(l.Close())
		return l
	}
	l, disk := inOrder(2, 1), &unreadableByte{at: -1}
	write(t, l.Path, read(t, inOrder(1, 2).Path))
	remove(t, l.Path+".index")
	touchLog(l)
	source, err := filestorage.OpenWrappedSource(t.Context(), l.Path, &l.Peers, func(f filestorage.File) filestorage.File { disk.File = f; return disk })
	l.Must(err)
	defer source.Close()
	disk.at = int64(len(region) * 3 / 4)
	if rev, err := source.LoadBefore(t.Context(), 3, storage.MaxTID); err == nil {
		t.Errorf("got %d zeros", bytes.Count(rev.Data, []byte{0}))
	}
}
