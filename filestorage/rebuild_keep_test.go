package filestorage_test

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
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// exhaustSetAside makes it seem that repairs of the file at path have reached their limit.
func exhaustSetAside(t *testing.T, path string) {
	t.Helper()
	write(t, path+".damaged0", nil)
	if err := os.Truncate(path+".damaged0", setaside.Limit); err != nil {
		t.Fatal(err)
	}
}

const regionBlocks = 40

var longAgo = time.Unix(1e9, 0)

var region = strings.Repeat("0123456789abcdef", regionBlocks*logfile.BlockSize/16)

// overwrittenRegion returns a log with a replica. All but the outer blocks of its object 1 hold other bytes.
func overwrittenRegion(t *testing.T, durability filestorage.Durability, with byte) *checkedLog {
	l := newCheckedLog(t, durability)
	put(t, l.Storage, 1, region)
	put(t, l.Storage, 2, strings.Repeat("the end", 1000))
	l.replica()
	l.write(logfile.BlockSize, bytes.Repeat([]byte{with}, (regionBlocks-2)*logfile.BlockSize))
	return l
}

func (l *checkedLog) wantOutcomes(want heal.Outcome) {
	l.t.Helper()
	if len(l.faults) == 0 || slices.ContainsFunc(l.faults, func(f heal.Fault) bool { return f.Outcome != want }) {
		l.t.Errorf("faults %+v, want only the outcome %s", l.faults, want)
	}
	l.faults = nil
}

// Without rule Q7: a repair that takes a deliberate change for damage destroys it.
func TestRepairKeepsTheBlocksThatItReplaces(t *testing.T) {
	t.Parallel()
	l := overwrittenRegion(t, filestorage.NoSync, 'x')
	l.wantData(1, region)
	kept := read(t, l.faults[0].Kept)
	l.wantOutcomes(heal.Repaired)
	for block := 1; block < regionBlocks-1; block++ {
		entry := fmt.Appendf(nil, "offset %d length 4096\n%s\n", block*logfile.BlockSize, strings.Repeat("x", logfile.BlockSize))
		if n := bytes.Count(kept, entry); n != 1 {
			t.Errorf("block %d was kept %d times", block, n)
		}
	}
	if files, _ := filepath.Glob(l.path + ".damaged*"); len(files) != 1 {
		t.Errorf("the blocks are in %v", files)
	}
}

func TestBlocksThatCannotBeKeptAreReadFromAnotherCopy(t *testing.T) {
	t.Parallel()
	l := overwrittenRegion(t, filestorage.NoSync, 'x')
	exhaustSetAside(t, l.path)
	before := read(t, l.path)
	l.restart(func() { remove(t, l.path+".index") })
	if l.wantData(1, region); !strings.Contains(l.faults[0].Obstacle, l.path+".damaged*") {
		t.Errorf("the fault does not say why: %+v", l.faults[0])
	}
	if l.wantOutcomes(heal.Postponed); !bytes.Equal(read(t, l.path), before) {
		t.Error("the file was changed")
	}
	remove(t, l.path+".damaged0")
	l.wantData(1, region)
	l.wantOutcomes(heal.Repaired)
}

func TestEvidentDamageIsRepairedEvenIfItCannotBeKept(t *testing.T) {
	t.Parallel()
	zeros, failsItsChecksum := overwrittenRegion(t, filestorage.NoSync, 0), overwrittenRegion(t, filestorage.Sync, 'x')
	for _, l := range []*checkedLog{zeros, failsItsChecksum} {
		exhaustSetAside(t, l.path)
		l.wantData(1, region)
		l.wantOutcomes(heal.Repaired)
	}
}

// pages commits 40 small transactions of two objects, each followed by a large one. Those that reverses selects
// have their records in the other order.
func pages(t *testing.T, durability filestorage.Durability, reverses func(page int) bool) *checkedLog {
	l := newCheckedLog(t, durability)
	commit := func(tid storage.TID, records ...storage.Record) {
		storagetest.Transact(t, l.Storage, storage.Meta{TID: tid}, func(txn storage.Txn) (err error) {
			for _, rec := range records {
				rec.TID = tid
				l.must(txn.Restore(t.Context(), rec))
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
				l.replica()
				converted := read(t, pages(t, durability, reverses).path)
				l.restart(func() {
					write(t, l.path, converted)
					if name == "one" { // so that only the other copy can show it
						remove(t, l.path+".index")
					}
					l.must(os.Chtimes(l.path, longAgo, longAgo))
				})
				l.restart(func() {}) // the doubt outlasts a clean close
				if _, err := l.contents(); err != nil {
					if l.Check(t.Context()) == nil {
						t.Errorf("the storage looks healthy after %v", err)
					}
					l.restart(func() {})
				}
				for page := range storage.OID(40) {
					l.wantData(3*page, "title")
				}
				if !bytes.Equal(read(t, l.path), converted) || !l.coverage().Rewritten || len(l.faults) > 0 {
					t.Errorf("the file was changed or is not marked: %+v, faults %+v", l.coverage(), l.faults)
				}
			})
		}
	}
}

func TestFlipsInACopiedLogAreStillRepaired(t *testing.T) {
	t.Parallel()
	for _, durability := range []filestorage.Durability{filestorage.Sync, filestorage.NoSync} {
		l, other := newCheckedLog(t, durability), newCheckedLog(t, durability)
		for _, data := range []string{"first", "second", "third"} {
			put(t, l.Storage, 1, data)
		}
		put(t, l.Storage, 2, region[:9000])
		good := read(t, l.path)
		other.restart(func() { write(t, other.path, good) })
		l.copies = []*filestorage.Storage{other.Storage}
		l.restart(func() { l.must(os.Chtimes(l.path, longAgo, longAgo)) })
		for at := range bytes.Index(good, []byte("third")) {
			l.write(at, []byte{good[at] ^ max(good[at]&-good[at], 1)}) // a pointer can become 0
			if _, err := l.contents(); err != nil || !bytes.Equal(read(t, l.path), good) {
				t.Fatalf("a flip at %d was not repaired: %v", at, err)
			}
		}
	}
}

func TestLogsThatWereAllReorderedAreLeftAsTheyAre(t *testing.T) {
	t.Parallel()
	converted := read(t, pages(t, filestorage.NoSync, func(page int) bool { return page%8 == 0 }).path)
	var both [2]*checkedLog
	for i := range both {
		both[i] = pages(t, filestorage.NoSync, func(int) bool { return false })
		both[i].restart(func() {
			write(t, both[i].path, converted)
			remove(t, both[i].path+".index")
			both[i].must(os.Chtimes(both[i].path, longAgo, longAgo))
		})
	}
	l := both[0]
	l.copies = []*filestorage.Storage{both[1].Storage}
	for page := range storage.OID(40) {
		l.wantData(3*page, "title")
	}
	if l.wantOutcomes(heal.Lost); !bytes.Equal(read(t, l.path), converted) {
		t.Error("the file was changed")
	}
}

func TestCopiedLogWithAMalformedBlockOpensWithItsIndex(t *testing.T) {
	t.Parallel()
	l := pages(t, filestorage.NoSync, func(int) bool { return false })
	l.restart(func() {
		at := bytes.Index(read(t, l.path), []byte("a longer body"))
		l.write(at-30, bytes.Repeat([]byte{0xff}, 30))
		l.must(os.Chtimes(l.path, longAgo, longAgo))
	})
	l.wantData(3*39, "title")
}

func TestOldIndexShowsThatALogWasReordered(t *testing.T) {
	t.Parallel()
	l := pages(t, filestorage.NoSync, func(int) bool { return false })
	l.restart(func() {
		write(t, l.path, read(t, pages(t, filestorage.NoSync, func(page int) bool { return page == 4 }).path))
		l.must(os.Chtimes(l.path, longAgo, longAgo))
	})
	if l.wantData(3*4, "title"); !l.coverage().Rewritten || len(l.faults) > 0 {
		t.Errorf("without another copy, the file is not marked: %+v, faults %+v", l.coverage(), l.faults)
	}
}

func TestBlocksAreRebuiltFromACopyWithAnotherOrderOfRecords(t *testing.T) {
	t.Parallel()
	l, other := pages(t, filestorage.Sync, func(int) bool { return false }), pages(t, filestorage.Sync, func(int) bool { return true })
	l.copies = []*filestorage.Storage{other.Storage}
	good := read(t, l.path)
	title := bytes.LastIndex(good[:len(good)/2], []byte("title"))
	for at := title - 50; at < title+70; at += 3 {
		if l.write(at, []byte{good[at] ^ 4}); at%30 == 0 {
			l.write(at, make([]byte, 150))
		}
		if _, err := l.contents(); err != nil || !bytes.Equal(read(t, l.path), good) {
			t.Fatalf("damage at %d of a record was not repaired: %v", at-title, err)
		}
	}
}
