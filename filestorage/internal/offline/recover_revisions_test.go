package offline_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// threeVersions returns a log whose transactions 10, 20 and 30 each store objects 1 and 2, with the text v1, v2 or v3.
func threeVersions(t *testing.T) *filestorage.Storage {
	s := filefixture.Temp(t)
	for i, text := range []string{"v1", "v2", "v3"} {
		tid, data := storage.TID(10*(i+1)), []byte(storagetest.Pickled(text))
		filefixture.Commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
			return errors.Join(txn.Restore(t.Context(), storage.Record{OID: 1, TID: tid, Data: data}),
				txn.Restore(t.Context(), storage.Record{OID: 2, TID: tid, Data: data}))
		})
	}
	return s
}

// recoveredFrom returns the path of the copy of a file with this content, which has no sums.
func recoveredFrom(t *testing.T, content []byte, opts filestorage.InspectOptions) string {
	path := filepath.Join(t.TempDir(), "Data.fs")
	filefixture.Write(t, path, content)
	fresh, _, _, err := filefixture.Salvage(t, path, opts)
	failOn(t, err)
	return fresh
}

func TestRecoverCopiesNoRevisionThatWasNotCommittedInThatPlace(t *testing.T) {
	t.Parallel()
	intact := filefixture.Read(t, threeVersions(t).Name())
	p := filefixture.OffsetsOf(intact)
	// strays destroys the frame of the second transaction, and gives its records these tids.
	strays := func(tids ...uint64) func([]byte) []byte {
		return func(b []byte) []byte {
			clear(b[p.Txn[2]:p.Records[2][0]])
			clear(b[p.Txn[3]-8 : p.Txn[3]])
			for i, tid := range tids {
				put64(b, p.Records[2][i]+filefixture.InRecTID, tid)
			}
			return b
		}
	}
	for name, c := range map[string]struct {
		damage func([]byte) []byte
		whole  bool
		want   [3]int // the number of records of each version
	}{
		"strays":                 {strays(), false, [3]int{2, 2, 2}},
		"strays, and only whole": {strays(), true, [3]int{2, 0, 2}},
		"strays that are older":  {strays(5, 5), false, [3]int{2, 0, 2}},
		"strays that are newer":  {strays(35, 35), false, [3]int{2, 0, 2}},
		"a stray of another tid": {strays(20, 25), false, [3]int{2, 1, 2}},
		"undone in place":        {func(b []byte) []byte { b[p.Txn[3]+filefixture.InTxnStatus] = 'u'; return b }, false, [3]int{2, 2, 0}},
		"an interrupted vote": {func(b []byte) []byte {
			b[p.Txn[3]+filefixture.InTxnStatus] = 'c'
			return b[:len(b)-20]
		}, false, [3]int{2, 2, 0}},
	} {
		fresh := string(filefixture.Read(t, recoveredFrom(t, c.damage(slices.Clone(intact)), filestorage.InspectOptions{WholeOnly: c.whole})))
		if got := [3]int{strings.Count(fresh, "v1"), strings.Count(fresh, "v2"), strings.Count(fresh, "v3")}; got != c.want {
			t.Errorf("%s: the versions have %v records, want %v", name, got, c.want)
		}
	}
}

func TestRecoverDoesNotBringDamagedDataBackThroughAnUndo(t *testing.T) {
	t.Parallel()
	s := threeVersions(t)
	filefixture.Undo(t, s, 30)
	b := filefixture.Read(t, s.Name())
	copy(b[filefixture.OffsetsOf(b).Records[2][0]+filefixture.InRecData:], "no pickle")
	fresh := filefixture.Open(t, recoveredFrom(t, b, filestorage.InspectOptions{}), filestorage.Options{ReadOnly: true})
	_, err := fresh.LoadBefore(t.Context(), 1, storage.MaxTID)
	filefixture.WantErr[*storage.NotFoundError](t, err)
}

// The copy has no checksums, so only the mark keeps it from passing for intact.
func TestRecoverMarksATransactionThatOnlyItsChecksumShowsToBeDamaged(t *testing.T) {
	t.Parallel()
	s := filefixture.Open(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	tid := filefixture.Put(t, s, 1, storagetest.Pickled("salary: 1000"))
	filefixture.Put(t, s, 2, storagetest.Pickled("another"))
	content := strings.Replace(string(filefixture.Read(t, s.Name())), "salary: 1000", "salary: 9000", 1)
	if marked := markedInCopy(t, recoveredFrom(t, []byte(content), filestorage.InspectOptions{})); !slices.Equal(marked, []storage.TID{tid}) {
		t.Errorf("the copy marks %v, want %v", marked, tid)
	}
}

// The copy uses the old blob directory, where the sums of another history would make intact blobs look damaged.
func TestRecoverCopiesTheSumsOfTheBlobsOnlyIfTheyBelongToTheLog(t *testing.T) {
	t.Parallel()
	for _, restored := range []bool{false, true} {
		path, _ := blobDatabase(t, nil)
		if b := filefixture.Read(t, path); restored {
			replaceLog(t, path, b[:filefixture.OffsetsOf(b).Txn[2]])
		}
		fresh, _, _, err := filefixture.Salvage(t, path, filestorage.InspectOptions{})
		failOn(t, err)
		if _, err := os.Stat(fresh + blobdir.SumsSuffix); (err != nil) != restored {
			t.Errorf("restored %v: the sums of the copy: %v", restored, err)
		}
	}
}
