package filestorage_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/storage"
)

// placeBlobRepair gives a revision the blob "elected", as a verification does.
func placeBlobRepair(l *logtest.Log, oid storage.OID, tid storage.TID) {
	ctx := l.T.Context()
	stamp, err := l.BlobStamp(ctx, oid, tid)
	l.Must(err)
	sum, err := storage.SumBlob(ctx, strings.NewReader("elected"))
	l.Must(err)
	repair, err := l.StageBlob(ctx, oid, tid, sum, strings.NewReader("elected"))
	l.Must(err)
	_, err = repair.Place(ctx, stamp)
	l.Must(err)
}

func TestFileOfAnUncommittedRevisionHasNoBlobPath(t *testing.T) {
	t.Parallel()
	l := newLogWithBlobDir(t, filestorage.NoSync)
	orphan := putBlob(t, l.Storage, 1, "committed") + 1
	write(t, filepath.Join(l.Opts.BlobDir, bushyPath(1, orphan)), []byte("left by a crash"))
	_, err := l.BlobPath(t.Context(), 1, orphan)
	wantErr[*storage.NotFoundError](t, err)
}

func TestUndoIsRefusedIfTheEarlierBlobIsMissing(t *testing.T) {
	t.Parallel()
	l := newLogWithBlobDir(t, filestorage.NoSync)
	first, second := putBlob(t, l.Storage, 1, "first"), putBlob(t, l.Storage, 1, "second")
	l.Must(os.Remove(filepath.Join(l.Opts.BlobDir, bushyPath(1, first))))
	_, err := storage.Update(t.Context(), l.Storage, storage.Meta{}, func(txn storage.Txn) error {
		return txn.(storage.UndoTxn).Undo(t.Context(), second)
	})
	wantErr[*storage.UndoError](t, err)
}

// An interrupted iteration leaves its list of the objects that have blobs to the next one.
func TestCopyInPartsFindsABlobThatAppearsInThePartThatItHasListed(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(l *logtest.Log, tids []storage.TID){
		"truncation": func(l *logtest.Log, tids []storage.TID) {
			l.Must(l.TruncateAfter(t.Context(), tids[1], tids[3]))
			storeHiddenBlob(t, l.Storage, 1)
		},
		"pack": func(l *logtest.Log, _ []storage.TID) {
			l.Must(l.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}))
			storeHiddenBlob(t, l.Storage, 1)
		},
		"repair": func(l *logtest.Log, _ []storage.TID) { placeBlobRepair(l, 1, serialOf(t, l.Storage, 1)) },
	} {
		l := newLogWithBlobDir(t, filestorage.NoSync)
		last := storage.OID(3)
		if name == "repair" {
			last = 1
		}
		tids := []storage.TID{put(t, l.Storage, 0, "root"), put(t, l.Storage, 2, region), put(t, l.Storage, 2, "small"), put(t, l.Storage, last, "x")}
		readPart(t.Context(), t, l.Storage, 0, 1)
		change(l, tids)
		if blobs, _ := readPart(t.Context(), t, l.Storage, tids[1], 10); !slices.Equal(blobs, []storage.OID{1}) {
			t.Errorf("after a %s, the copy finds the blobs of %v", name, blobs)
		}
	}
}

// A restore of that history would otherwise pass the other contents off as its own.
func TestReplacedBlobMarksTheSavedHistoriesThatShareIt(t *testing.T) {
	t.Parallel()
	l := newLogWithBlobDir(t, filestorage.NoSync)
	shared := putBlob(t, l.Storage, 1, "outvoted")
	l.Must(l.TruncateAfter(t.Context(), shared, put(t, l.Storage, 2, "truncated")))
	placeBlobRepair(l, 1, shared)
	if saved := savedlog.List(l.Path); len(saved) != 1 || !savedlog.HasReplacedBlobs(saved[0]) {
		t.Errorf("%q are not marked", saved)
	}
}

func TestBlobOutlastsTheDamageOfItsRecord(t *testing.T) {
	t.Parallel()
	l := newLogWithBlobDir(t, filestorage.NoSync)
	tid := putBlob(t, l.Storage, 1, "last copy")
	put(t, l.Storage, 2, region)
	l.Write(offsetsOf(read(t, l.Path)).Records[1][0], make([]byte, inRecData))
	wantBlob(t, l.Storage, 1, tid, "last copy")
}
