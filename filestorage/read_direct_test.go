package filestorage_test

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// readFrom iterates from a tid on. It returns the transactions that it has read completely, and their data.
func readFrom(ctx context.Context, s *filestorage.Storage, from storage.TID) (tids []storage.TID, data []byte, _ error) {
	for txn, err := range s.Iterate(ctx, from, storage.MaxTID) {
		if err != nil {
			return tids, data, err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return tids, data, err
			}
			data = append(data, rec.Data...)
		}
		tids = append(tids, txn.TID)
	}
	return tids, data, nil
}

// adoptAll gives sums to everything that s can read under ctx.
func adoptAll(ctx context.Context, s *filestorage.Storage) (err error) {
	a := sumkeeper.Verification{Agreed: true, Through: uint64(storage.MaxTID)}
	for done := (sumkeeper.Progress{}); !done.Done && err == nil; {
		done, err = native.Of(s).Sums.AdoptVerified(ctx, a, done.Cursor)
	}
	return err
}

// wantFaults checks that there are faults, all of them with the given outcome and in the block at off.
func (l *checkedLog) wantFaults(off int64, outcome heal.Outcome) {
	l.T.Helper()
	if len(l.Faults) == 0 || slices.ContainsFunc(l.Faults, func(f heal.Fault) bool { return f.Offset != off || f.Outcome != outcome }) {
		l.T.Fatalf("faults %+v, want %s at %d", l.Faults, outcome, off)
	}
}

func TestBadSectorWithoutASumCostsOnlyItsTransactions(t *testing.T) {
	t.Parallel()
	for _, size := range []int{900, 20_000} {
		l, ctx := newCheckedLog(t, filestorage.NoSync), heal.Direct(t.Context())
		for oid := range storage.OID(40) {
			put(t, l.Storage, oid, strings.Repeat("x", size))
		}
		all, _, err := readFrom(ctx, l.Storage, 0)
		l.Must(err)
		const bad = 4 * logfile.BlockSize
		l.Restart(func() { l.Must(os.Remove(l.Path + ".sums")) })
		l.sector.at.Store(bad)

		before, _, err := readFrom(ctx, l.Storage, 0)
		if l.wantFaults(bad, heal.Unreadable); !heal.IsConfined(err) || !l.Faults[0].ReadError {
			t.Fatalf("got %v, and %+v", err, l.Faults)
		}
		next := len(before)
		for ; heal.IsConfined(err); next++ {
			_, _, err = readFrom(ctx, l.Storage, all[next+1])
		}
		if after, _, _ := readFrom(ctx, l.Storage, all[next]); err != nil || next > len(before)+2+logfile.BlockSize/size || !slices.Equal(after, all[next:]) {
			t.Errorf("transactions %d to %d are skipped, and %d follow: %v", len(before), next, len(after), err)
		}

		v, err := l.TakeInventory(ctx, 0)
		l.Must(err)
		_, err = v.Scan(ctx, inventory.Limit{Bytes: 1 << 30, Time: time.Hour})
		v.Close()
		l.Must(err)
		l.Must(adoptAll(ctx, l.Storage))
		if c := l.Coverage(); c.Covered > c.Bytes-logfile.BlockSize || c.Covered < c.Bytes-int64(3*logfile.BlockSize+size) {
			t.Errorf("coverage %+v", c)
		}
		if _, _, err := readFrom(t.Context(), l.Storage, 0); err == nil || heal.IsConfined(err) {
			t.Errorf("an ordinary iteration got %v", err)
		}
	}
}

func TestUnreadableBlockWithoutACopyDoesNotFailAVerification(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	l.Copies = nil
	l.sector.at.Store(logfile.BlockSize)
	if _, _, err := readFrom(heal.Direct(t.Context()), l.Storage, 0); !heal.IsConfined(err) {
		t.Errorf("got %v", err)
	}
	l.wantFaults(logfile.BlockSize, heal.Lost)
}

func TestReportingLeavesTheLogAsItIs(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	ctx := heal.Direct(heal.WithMode(t.Context(), heal.Reporting))
	l.Rot("first")
	damaged, files := read(t, l.Path), func() []string { names, _ := filepath.Glob(l.Path + "*"); return names }
	before := files()
	tids, data, err := readFrom(ctx, l.Storage, 0)
	if l.wantFaults(2*logfile.BlockSize, heal.Reported); err != nil || !bytes.Contains(data, []byte("#irst")) || l.Faults[0].TID != tids[0] {
		t.Errorf("got %v, and %+v", err, l.Faults)
	}
	l.Faults = nil
	l.sector.at.Store(logfile.BlockSize)
	if _, _, err := readFrom(ctx, l.Storage, 0); !heal.IsConfined(err) || !l.Faults[0].ReadError {
		t.Errorf("got %v, and %+v", err, l.Faults)
	}
	if !bytes.Equal(read(t, l.Path), damaged) || !slices.Equal(files(), before) || l.sector.at.Load() < 0 {
		t.Error("something was written")
	}
}

// countedDisk counts the bytes that are read, and hangs from an offset on.
type countedDisk struct {
	logPeers
	bytes, hangsAt atomic.Int64
	back           chan struct{}
}

func (d *countedDisk) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	if at := d.hangsAt.Load(); at > 0 && off+int64(len(b)) > at {
		<-d.back
	}
	d.bytes.Add(int64(len(b)))
	return f.ReadAt(b, off)
}

// openOnCountedDisk returns a log of 2 MB on d.
func openOnCountedDisk(t *testing.T, d *countedDisk) *filestorage.Storage {
	ctx := openargs.With(openargs.WithPeers(t.Context(), d), func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return time.Minute } })
	s, err := filestorage.Open(ctx, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	for oid := range storage.OID(20) {
		put(t, s, oid, strings.Repeat("x", 100_000))
	}
	return s
}

func TestEachVerificationReadsTheDiskOnce(t *testing.T) {
	t.Parallel()
	var d countedDisk
	s, ctx := openOnCountedDisk(t, &d), heal.Direct(t.Context())
	for range 2 {
		v, err := s.TakeInventory(ctx, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()
		d.bytes.Store(0)
		for range 3 {
			if _, _, err := readFrom(ctx, s, 0); err != nil {
				t.Fatal(err)
			}
		}
		if n := d.bytes.Load(); n < 2e6 || n > 2.3e6 {
			t.Errorf("%d bytes were read", n)
		}
	}
}

func TestDirectReadReturnsIfTheDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := countedDisk{back: make(chan struct{})}
		s := openOnCountedDisk(t, &d)
		defer close(d.back)
		d.hangsAt.Store(1 << 20)
		if _, _, err := readFrom(heal.Direct(t.Context()), s, 0); !errtype.Is[*diskguard.HungError](err) {
			t.Errorf("got %v", err)
		}
	})
}
