package filestorage_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// newLogWithBlobDir returns an empty log that has a blob directory.
func newLogWithBlobDir(t *testing.T, durability filestorage.Durability) *logtest.Log {
	path := filepath.Join(t.TempDir(), "Data.fs")
	l := &logtest.Log{T: t, Path: path, Opts: filestorage.Options{Durability: durability, BlobDir: path + ".blobs"}}
	l.Must(l.Open())
	return l
}

func adoptVerified(l *logtest.Log, v sumkeeper.Verification) {
	for step := (sumkeeper.Progress{}); !step.Done; {
		var err error
		step, err = native.Of(l.Storage).Sums.AdoptVerified(l.T.Context(), v, step.Cursor)
		l.Must(err)
	}
}

// unsummedBlobs returns the objects whose blobs are not described by recorded sums.
func unsummedBlobs(l *logtest.Log) (oids []uint64) {
	page, err := native.Of(l.Storage).Sums.ListBlobs(l.T.Context(), sumkeeper.BlobRange{Through: storage.MaxTID})
	l.Must(err)
	for _, blob := range page.Blobs {
		if blob.Unsummed {
			oids = append(oids, blob.OID)
		}
	}
	return oids
}

func touchLog(l *logtest.Log) { l.Must(os.Chtimes(l.Path, time.Time{}, time.Unix(1e9, 0))) }

func TestVerificationGivesSumsOnlyToWhatItHasConfirmed(t *testing.T) {
	t.Parallel()
	const first, second = 1000, 2000 // as oids and as tids
	for name, c := range map[string]struct {
		v                  sumkeeper.Verification
		summed, uncompared bool
		blobsLeft          []uint64
	}{
		"agreed":        {sumkeeper.Verification{Through: second, Agreed: true, Blobs: true}, true, false, nil},
		"not agreed":    {sumkeeper.Verification{Through: second, Blobs: true}, false, true, []uint64{first, second}},
		"without blobs": {sumkeeper.Verification{Through: second, Agreed: true}, true, true, []uint64{first, second}},
		"later commit":  {sumkeeper.Verification{Through: first, Agreed: true, Blobs: true}, false, false, []uint64{second}},
		"difference":    {sumkeeper.Verification{Through: second, Agreed: true, Blobs: true, Except: []uint64{second}}, false, false, []uint64{second}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLogWithBlobDir(t, filestorage.NoSync)
			for _, n := range []uint64{first, second} {
				commit(t, l.Storage, storage.Meta{TID: storage.TID(n)}, func(txn storage.Txn) error {
					return storage.StoreBlob(t.Context(), txn, storage.OID(n), 0, []byte(blobRecord), strings.NewReader("contents"))
				})
			}
			l.Restart(func() { remove(t, l.Path+".sums"); remove(t, l.Path+blobdir.SumsSuffix) })
			adoptVerified(l, c.v)
			got, left := l.Coverage(), unsummedBlobs(l)
			if (got.Covered == got.Bytes) != c.summed || got.UncomparedImport != c.uncompared || !slices.Equal(left, c.blobsLeft) {
				t.Errorf("coverage %+v, blobs without sums %v", got, left)
			}
		})
	}
}

func TestTransactionThatFailsItsChecksumGetsNoSumsEvenIfCopiesAgree(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.Sync)
	l.PutAccounts()
	l.Restart(func() { l.Rot("first"); remove(t, l.Path+".sums") })
	l.Adopt(sumkeeper.Verification{Agreed: true})
	if c := l.Coverage(); c.Covered == c.Bytes {
		t.Errorf("coverage %+v", c)
	}
}

// The verification has misread a byte, so the sums of that read would fail an intact block.
func TestSumsOfAVerificationsReadAreAdoptedOnlyIfAllOfItHasAgreed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		v       sumkeeper.Verification
		damaged int // the transaction that the read has found damaged
	}{
		"not agreed":            {sumkeeper.Verification{Steady: true}, -1},
		"agreed at second read": {sumkeeper.Verification{Agreed: true}, -1},
		"difference":            {sumkeeper.Verification{Agreed: true, Steady: true, Except: []uint64{1}}, -1},
		"damaged transaction":   {sumkeeper.Verification{Agreed: true, Steady: true}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			l := logtest.New(t, filestorage.NoSync)
			l.PutAccounts()
			l.Restart(func() { remove(t, l.Path+".sums") })
			intact := read(t, l.Path)
			l.Rot("first")
			l.Must(filestorage.ReadAsVerification(t.Context(), l.Storage, func(nth int) bool { return nth != c.damaged }))
			l.Write(0, intact)
			l.Adopt(c.v)
			if l.WantData(1, "first balance"); len(l.Faults) > 0 {
				t.Errorf("faults %+v", l.Faults)
			}
		})
	}
}

func TestSumsOfTheLogAreConfirmedOnlyByAWholeReadWithoutLoss(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ whole, lost bool }{{true, false}, {false, false}, {true, true}} {
		l := logtest.New(t, filestorage.NoSync)
		l.PutAccounts()
		if l.Restart(func() { touchLog(l) }); c.lost {
			l.Rot("first")
			l.WantDamaged(1, "#irst balance")
		}
		l.Adopt(sumkeeper.Verification{Whole: c.whole})
		if got := filestorage.LogSumsAreUnconfirmed(l.Storage); got != (!c.whole || c.lost) {
			t.Errorf("%+v: unconfirmed %t", c, got)
		}
	}
}

// While its sums are unconfirmed, a blob of another size counts as replaced, and no backup overwrites it.
func TestSumsOfBlobsBesideAnUnknownLogStayUnconfirmedUntilTheBlobsAreRead(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		v         sumkeeper.Verification
		confirmed bool
	}{
		{sumkeeper.Verification{Agreed: true, Whole: true}, false},
		{sumkeeper.Verification{Blobs: true}, false},
		{sumkeeper.Verification{Blobs: true, Whole: true}, true},
		{sumkeeper.Verification{Blobs: true, Agreed: true}, true},
	} {
		l := newLogWithBlobDir(t, filestorage.NoSync)
		blob := filepath.Join(l.Opts.BlobDir, bushyPath(1, putBlob(t, l.Storage, 1, "clear")))
		l.Restart(func() { remove(t, l.Path+".sums") })
		l.Adopt(c.v)
		remove(t, blob)
		write(t, blob, []byte("encrypted"))
		if replaced := len(unsummedBlobs(l)) > 0; replaced == c.confirmed {
			t.Errorf("after %+v, the blob counts as replaced: %t", c.v, replaced)
		}
	}
}

func TestOnlyAnOperatorsChoiceDropsTheSumsOfReplacedBlobs(t *testing.T) {
	t.Parallel()
	for _, chosen := range []bool{false, true} {
		l := newLogWithBlobDir(t, filestorage.NoSync)
		blob := filepath.Join(l.Opts.BlobDir, bushyPath(1, putBlob(t, l.Storage, 1, "complete")))
		l.Restart(func() { remove(t, l.Path+".sums"); remove(t, blob); write(t, blob, []byte("cut")) })
		l.Must(native.Of(l.Storage).Sums.Trust(t.Context(), chosen))
		write(t, blob, []byte("complete"))
		if dropped := len(unsummedBlobs(l)) > 0; dropped != chosen {
			t.Errorf("chosen: %t, dropped: %t", chosen, dropped)
		}
	}
}

// Version 0.7 marks the rewritten log, and records its own sums of the blobs, but does not know the present table.
func TestRewriteUnderVersion07MakesTheSumsOfBlobsUnconfirmed(t *testing.T) {
	t.Parallel()
	l := newLogWithBlobDir(t, filestorage.NoSync)
	blob := filepath.Join(l.Opts.BlobDir, bushyPath(1, putBlob(t, l.Storage, 1, "clear")))
	l.Restart(func() {
		remove(t, blob)
		write(t, blob, []byte("encrypted"))
		write(t, l.Path+".rewritten", nil)
		write(t, filepath.Join(l.Opts.BlobDir, blobdir.ReleasedSums), nil)
	})
	if len(unsummedBlobs(l)) == 0 {
		t.Error("the sums of the earlier database still describe the blob")
	}
}
