package offline_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// writeMigrated writes a log whose transactions have no checksums of their own, with its sums. Each has the given objects.
func writeMigrated(t *testing.T, txns int, oids []storage.OID) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
	failOn(t, err)
	for tid := storage.TID(1); tid <= storage.TID(txns); tid++ {
		txn, err := s.Begin(t.Context(), storage.Meta{TID: tid})
		failOn(t, err)
		for _, oid := range oids {
			data := fmt.Appendf(nil, "cm\nC\n.V%d/%d=1000%s\n.", int(tid), int(oid), strings.Repeat("-", 1200/len(oids)))
			failOn(t, txn.Restore(t.Context(), storage.Record{OID: oid, TID: tid, Data: data}))
		}
		_, err = txn.Vote(t.Context())
		failOn(t, err)
		_, err = txn.Finish(t.Context())
		failOn(t, err)
	}
	failOn(t, s.Close())
	return path
}

func failOn(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// replaceLog puts data at path under another inode, as a snapshot or a conversion does.
func replaceLog(t *testing.T, path string, data []byte) {
	t.Helper()
	failOn(t, errors.Join(os.WriteFile(path+".new", data, 0o600), os.Rename(path+".new", path)))
}

func rotLog(t *testing.T, path, good, bad string) {
	t.Helper()
	replaceLog(t, path, bytes.Replace(filefixture.Read(t, path), []byte(good), []byte(bad), 1))
}

// markedInCopy returns the transactions that a copy of path would get with the damage mark.
func markedInCopy(t *testing.T, path string) (tids []storage.TID) {
	t.Helper()
	ctx := openargs.WithPeers(t.Context(), openargs.SourcePeers{Peers: noDonors{}})
	s, err := filestorage.Open(ctx, path, filestorage.Options{ReadOnly: true})
	failOn(t, err)
	defer s.Close()
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if failOn(t, err); compare.IsDamaged(txn) {
			tids = append(tids, txn.TID)
		}
	}
	return tids
}

func firstOIDs(n int) (oids []storage.OID) {
	for i := range n {
		oids = append(oids, storage.OID(i))
	}
	return oids
}

func TestToolsFindDamageThatOnlyTheSumsShow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		oids []storage.OID
		bad  string
	}{
		"a bit among many sorted records":   {firstOIDs(30), "5/1=9000"},
		"bytes among few sorted records":    {firstOIDs(3), "5/1=7777"},
		"bytes among many unsorted records": {append([]storage.OID{99}, firstOIDs(30)...), "5/1=7777"},
	} {
		t.Run(name, func(t *testing.T) {
			path := writeMigrated(t, 12, c.oids)
			rotLog(t, path, "5/1=1000", c.bad)
			before := append(filefixture.Read(t, path), filefixture.Read(t, path+".sums")...)
			marked := markedInCopy(t, path)
			if !slices.Contains(marked, 5) || len(marked) > 4 {
				t.Errorf("a copy marks %v, want transaction 5 and at most the others in its block", marked)
			}
			if found, _ := filefixture.Check(t, path, filestorage.InspectOptions{}); len(found) != len(marked) {
				t.Errorf("Check finds %v, want %v", found, marked)
			}
			_, err := filestorage.Recover(t.Context(), path, path+"2", filestorage.InspectOptions{})
			if failOn(t, err); !slices.Equal(markedInCopy(t, path+"2"), marked) {
				t.Errorf("Recover marks %v, want %v", markedInCopy(t, path+"2"), marked)
			}
			if !bytes.Equal(before, append(filefixture.Read(t, path), filefixture.Read(t, path+".sums")...)) {
				t.Error("the source was changed")
			}
		})
	}
}

func TestToolsIgnoreTheSumsOfAnEarlierFile(t *testing.T) {
	t.Parallel()
	few, many := []storage.OID{0, 2, 1}, append(firstOIDs(30)[1:], 0)
	for name, c := range map[string]struct {
		old, now []storage.OID
		txns     int
	}{
		"appended to":         {few, few, 15},
		"shortened":           {few, few[:2], 6},
		"rewritten and grown": {few, few[:2], 30},
		"reordered":           {few, []storage.OID{2, 1, 0}, 12},
		"sorted":              {many, firstOIDs(30), 13},
	} {
		t.Run(name, func(t *testing.T) {
			path := writeMigrated(t, 12, c.old)
			replaceLog(t, path, filefixture.Read(t, writeMigrated(t, c.txns, c.now)))
			marked := markedInCopy(t, path)
			failOn(t, os.Remove(path+".index"))
			marked = append(marked, markedInCopy(t, path)...)
			if found, _ := filefixture.Check(t, path, filestorage.InspectOptions{}); len(found)+len(marked) > 0 {
				t.Errorf("a copy marks %v, and Check finds %v", marked, found)
			}
		})
	}
}

func TestRecoverMarksHiddenDamageBesideVisibleDamage(t *testing.T) {
	t.Parallel()
	path := writeMigrated(t, 3, firstOIDs(300))
	rotLog(t, path, "V2/5=1000", "\xff2/5=1000")
	rotLog(t, path, "2/150=1000", "2/150=9000")
	_, err := filestorage.Recover(t.Context(), path, path+"2", filestorage.InspectOptions{})
	if failOn(t, err); !slices.Equal(markedInCopy(t, path+"2"), []storage.TID{2}) {
		t.Errorf("the copy has marks on %v", markedInCopy(t, path+"2"))
	}
}

func TestSavedHistoryHidesNoDamage(t *testing.T) {
	t.Parallel()
	path := writeMigrated(t, 20, firstOIDs(3))
	rotLog(t, path, "8/1=1000", "8/1=9000")
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	failOn(t, err)
	failOn(t, errors.Join(s.TruncateAfter(t.Context(), 2, 20), s.Close()))
	rotLog(t, path+".tr0", "17/1=1000", "17/1=9000")
	if marked := markedInCopy(t, path+".tr0"); !slices.Contains(marked, 8) || !slices.Contains(marked, 17) || slices.Contains(marked, 3) {
		t.Errorf("a copy marks %v, want 8 and 17 with their neighbors", marked)
	}
}

func TestOldFileHasSumsFromTheSwitchOn(t *testing.T) {
	t.Parallel()
	for _, ends := range []bool{false, true} {
		path := writeMigrated(t, 12, firstOIDs(3))
		s := filefixture.Open(t, path, filestorage.Options{Durability: filestorage.NoSync})
		pack, err := s.StagePack(t.Context(), storage.PackOptions{Through: 10, Decided: true})
		failOn(t, err)
		failOn(t, errors.Join(pack.CatchUp(t.Context()), pack.Switch(t.Context())))
		if ends {
			failOn(t, pack.End(t.Context()))
		}
		failOn(t, s.Close())
		rotLog(t, path+".old", "5/1=1000", "5/1=9000")
		if marked := markedInCopy(t, path+".old"); !slices.Contains(marked, 5) {
			t.Errorf("the pack ends: %v; a copy marks %v, want 5", ends, marked)
		}
		// Another program packs, and leaves the sums.
		for _, next := range []string{path, writeMigrated(t, 30, firstOIDs(2))} {
			replaceLog(t, path+".old", filefixture.Read(t, next))
			if marked := markedInCopy(t, path+".old"); len(marked) > 0 {
				t.Errorf("outdated sums mark %v", marked)
			}
		}
	}
}

func TestSavedLogRecordsThatItsBlobsWereReplaced(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		contents      string
		first, marked bool
	}{
		"repaired":              {"old", false, false},
		"replaced":              {"new", false, true},
		"replaced, then rolled": {"new", true, true},
	} {
		ctx, path := t.Context(), filepath.Join(t.TempDir(), "Data.fs")
		s := filefixture.Open(t, path, filestorage.Options{BlobDir: path + ".blobs", Durability: filestorage.NoSync})
		tid, last := filefixture.PutBlob(t, s, 1, "old"), filefixture.PutBlob(t, s, 2, "later")
		if !c.first {
			failOn(t, s.TruncateAfter(ctx, tid, last))
		}
		sum, _ := storage.SumBlob(ctx, strings.NewReader(c.contents))
		stamp, _ := s.BlobStamp(ctx, 1, tid)
		staged, err := s.StageBlob(ctx, 1, tid, sum, strings.NewReader(c.contents))
		failOn(t, err)
		_, err = staged.Place(ctx, stamp)
		if failOn(t, err); c.first {
			failOn(t, s.TruncateAfter(ctx, tid, last))
		}
		if _, err := os.Stat(path + ".tr0.replaced"); (err == nil) != c.marked {
			t.Errorf("%s: %v, want a marker: %v", name, err, c.marked)
		}
	}
}

type noDonors struct{}

func (noDonors) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(func(heal.Source, error) bool) {}
}

func (noDonors) Report(heal.Fault) {}
