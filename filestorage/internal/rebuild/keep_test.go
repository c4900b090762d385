package rebuild_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

var longAgo = time.Unix(1e9, 0)

var region = logtest.Region()

// overwrittenRegion returns a log with a replica. All but the outer blocks of its object 1 hold other bytes.
func overwrittenRegion(t *testing.T, durability filestorage.Durability, with byte) *logtest.Log {
	l := logtest.New(t, durability)
	filefixture.Put(t, l.Storage, 1, region)
	filefixture.Put(t, l.Storage, 2, strings.Repeat("the end", 1000))
	l.Replica()
	l.Write(logfile.BlockSize, bytes.Repeat([]byte{with}, (logtest.RegionBlocks-2)*logfile.BlockSize))
	return l
}

func wantOutcomes(l *logtest.Log, want heal.Outcome) {
	l.T.Helper()
	if len(l.Faults) == 0 || slices.ContainsFunc(l.Faults, func(f heal.Fault) bool { return f.Outcome != want }) {
		l.T.Errorf("faults %+v, want only the outcome %s", l.Faults, want)
	}
	l.Faults = nil
}

// Without rule Q7: a repair that takes a deliberate change for damage destroys it.
func TestRepairKeepsTheBlocksThatItReplaces(t *testing.T) {
	t.Parallel()
	l := overwrittenRegion(t, filestorage.NoSync, 'x')
	l.WantData(1, region)
	kept := filefixture.Read(t, l.Faults[0].Kept)
	wantOutcomes(l, heal.Repaired)
	for block := 1; block < logtest.RegionBlocks-1; block++ {
		entry := fmt.Appendf(nil, "offset %d length 4096\n%s\n", block*logfile.BlockSize, strings.Repeat("x", logfile.BlockSize))
		if n := bytes.Count(kept, entry); n != 1 {
			t.Errorf("block %d was kept %d times", block, n)
		}
	}
	if files, _ := filepath.Glob(l.Path + ".damaged*"); len(files) != 1 {
		t.Errorf("the blocks are in %v", files)
	}
}

func TestBlocksThatCannotBeKeptAreReadFromAnotherCopy(t *testing.T) {
	t.Parallel()
	l := overwrittenRegion(t, filestorage.NoSync, 'x')
	logtest.ExhaustSetAside(t, l.Path)
	before := filefixture.Read(t, l.Path)
	l.Restart(func() { filefixture.Remove(t, l.Path+".index") })
	if l.WantData(1, region); !strings.Contains(l.Faults[0].Obstacle, l.Path+".damaged*") {
		t.Errorf("the fault does not say why: %+v", l.Faults[0])
	}
	if wantOutcomes(l, heal.Postponed); !bytes.Equal(filefixture.Read(t, l.Path), before) {
		t.Error("the file was changed")
	}
	filefixture.Remove(t, l.Path+".damaged0")
	l.WantData(1, region)
	wantOutcomes(l, heal.Repaired)
}

func TestEvidentDamageIsRepairedEvenIfItCannotBeKept(t *testing.T) {
	t.Parallel()
	zeros, failsItsChecksum := overwrittenRegion(t, filestorage.NoSync, 0), overwrittenRegion(t, filestorage.Sync, 'x')
	for _, l := range []*logtest.Log{zeros, failsItsChecksum} {
		logtest.ExhaustSetAside(t, l.Path)
		l.WantData(1, region)
		wantOutcomes(l, heal.Repaired)
	}
}

// pages commits 40 small transactions of two objects, each followed by a large one. Those that reverses selects
// have their records in the other order.
func pages(t *testing.T, durability filestorage.Durability, reverses func(page int) bool) *logtest.Log {
	l := logtest.New(t, durability)
	commit := func(tid storage.TID, records ...storage.Record) {
		storagetest.Transact(t, l.Storage, storage.Meta{TID: tid}, func(txn storage.Txn) (err error) {
			for _, rec := range records {
				rec.TID = tid
				l.Must(txn.Restore(t.Context(), rec))
			}
			return nil
		})
	}
	for page := range 40 {
		oid, tid := storage.OID(3*page), storage.TID(1000+2*page)
		records := []storage.Record{{OID: oid, Data: []byte("title")}, {OID: oid + 1, Data: []byte("a longer body")}}
		if reverses(page) {
			slices.Reverse(records)
		}
		commit(tid, records...)
		commit(tid+1, storage.Record{OID: oid + 2, Data: []byte(region[:9000])})
	}
	return l
}

// Without rule Q9: a sound file whose records were reordered is repaired into a corrupt one, or read with the old index.
func TestReorderedLogIsNeverRepaired(t *testing.T) {
	t.Parallel()
	for name, reverses := range map[string]func(int) bool{"all": func(int) bool { return true }, "one": func(page int) bool { return page == 4 }} {
		for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
			t.Run(fmt.Sprint(name, ", durability ", durability), func(t *testing.T) {
				l := pages(t, durability, func(int) bool { return false })
				l.Replica()
				converted := filefixture.Read(t, pages(t, durability, reverses).Path)
				l.Restart(func() {
					filefixture.Write(t, l.Path, converted)
					if name == "one" { // so that only the other copy can show it
						filefixture.Remove(t, l.Path+".index")
					}
					l.Must(os.Chtimes(l.Path, longAgo, longAgo))
				})
				l.Restart(func() {}) // the doubt outlasts a clean close
				if _, err := l.Contents(); err != nil {
					if l.Check(t.Context()) == nil {
						t.Errorf("the storage looks healthy after %v", err)
					}
					l.Restart(func() {})
				}
				for page := range storage.OID(40) {
					l.WantData(3*page, "title")
				}
				if !bytes.Equal(filefixture.Read(t, l.Path), converted) || !l.Coverage().Rewritten || len(l.Faults) > 0 {
					t.Errorf("the file was changed or is not marked: %+v, faults %+v", l.Coverage(), l.Faults)
				}
			})
		}
	}
}

func TestFlipsInACopiedLogAreStillRepaired(t *testing.T) {
	t.Parallel()
	for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
		l, other := logtest.New(t, durability), logtest.New(t, durability)
		for _, data := range []string{"first", "second", "third"} {
			filefixture.Put(t, l.Storage, 1, data)
		}
		filefixture.Put(t, l.Storage, 2, region[:9000])
		good := filefixture.Read(t, l.Path)
		other.Restart(func() { filefixture.Write(t, other.Path, good) })
		l.Copies = []*filestorage.Storage{other.Storage}
		l.Restart(func() { l.Must(os.Chtimes(l.Path, longAgo, longAgo)) })
		for at := range bytes.Index(good, []byte("third")) {
			l.Write(at, []byte{good[at] ^ max(good[at]&-good[at], 1)}) // a pointer can become 0
			if _, err := l.Contents(); err != nil || !bytes.Equal(filefixture.Read(t, l.Path), good) {
				t.Fatalf("a flip at %d was not repaired: %v", at, err)
			}
		}
	}
}

func TestLogsThatWereAllReorderedAreLeftAsTheyAre(t *testing.T) {
	t.Parallel()
	converted := filefixture.Read(t, pages(t, filestorage.NoSync, func(page int) bool { return page%8 == 0 }).Path)
	var both [2]*logtest.Log
	for i := range both {
		both[i] = pages(t, filestorage.NoSync, func(int) bool { return false })
		both[i].Restart(func() {
			filefixture.Write(t, both[i].Path, converted)
			filefixture.Remove(t, both[i].Path+".index")
			both[i].Must(os.Chtimes(both[i].Path, longAgo, longAgo))
		})
	}
	l := both[0]
	l.Copies = []*filestorage.Storage{both[1].Storage}
	for page := range storage.OID(40) {
		l.WantData(3*page, "title")
	}
	if wantOutcomes(l, heal.Lost); !bytes.Equal(filefixture.Read(t, l.Path), converted) {
		t.Error("the file was changed")
	}
}

func TestCopiedLogWithAMalformedBlockOpensWithItsIndex(t *testing.T) {
	t.Parallel()
	l := pages(t, filestorage.NoSync, func(int) bool { return false })
	l.Restart(func() {
		at := bytes.Index(filefixture.Read(t, l.Path), []byte("a longer body"))
		l.Write(at-30, bytes.Repeat([]byte{0xff}, 30))
		l.Must(os.Chtimes(l.Path, longAgo, longAgo))
	})
	l.WantData(3*39, "title")
}

func TestOldIndexShowsThatALogWasReordered(t *testing.T) {
	t.Parallel()
	l := pages(t, filestorage.NoSync, func(int) bool { return false })
	l.Restart(func() {
		filefixture.Write(t, l.Path, filefixture.Read(t, pages(t, filestorage.NoSync, func(page int) bool { return page == 4 }).Path))
		l.Must(os.Chtimes(l.Path, longAgo, longAgo))
	})
	if l.WantData(3*4, "title"); !l.Coverage().Rewritten || len(l.Faults) > 0 {
		t.Errorf("without another copy, the file is not marked: %+v, faults %+v", l.Coverage(), l.Faults)
	}
}

func TestBlocksAreRebuiltFromACopyWithAnotherOrderOfRecords(t *testing.T) {
	t.Parallel()
	l, other := pages(t, filestorage.Sync, func(int) bool { return false }), pages(t, filestorage.Sync, func(int) bool { return true })
	l.Copies = []*filestorage.Storage{other.Storage}
	good := filefixture.Read(t, l.Path)
	title := bytes.LastIndex(good[:len(good)/2], []byte("title"))
	for at := title - 50; at < title+70; at += 3 {
		if l.Write(at, []byte{good[at] ^ 4}); at%30 == 0 {
			l.Write(at, make([]byte, 150))
		}
		if _, err := l.Contents(); err != nil || !bytes.Equal(filefixture.Read(t, l.Path), good) {
			t.Fatalf("damage at %d of a record was not repaired: %v", at-title, err)
		}
	}
}
