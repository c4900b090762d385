package filestorage_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unindexed opens a storage whose copies have no index, as after a kill.
func unindexed(t *testing.T) *filestorage.Storage {
	t.Helper()
	return openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{SaveIndexAfter: -1})
}

// repairedAs opens a file with this content, and returns what Open truncated.
func repairedAs(t *testing.T, content []byte) *filestorage.Repair {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, content)
	return openFor(t, path, filestorage.Options{}).Repaired()
}

// A copy reaches the end of the file while a transaction has voted. By its next read, that
// transaction has finished and another has voted.
func TestFileCopiedDuringCommitsOpens(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	put(t, s, 2, "two")
	whole := len(read(t, s.Name()))
	first, _ := voted(t, s, 3, 0, "first")
	content := read(t, s.Name())
	if _, err := first.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	second, _ := voted(t, s, 4, 0, "second")
	content = append(content, read(t, s.Name())[len(content):]...)
	if err := second.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
	if r := repairedAs(t, content); r == nil || r.Offset != int64(whole) {
		t.Errorf("cut off: %+v, want all from %d on", r, whole)
	}
}

// Transactions wait for the next fsync while one is running. Check must accept a file in that
// state.
func TestLiveCheckAcceptsQueuedTransactions(t *testing.T) {
	t.Parallel()
	s, g, first := gated(t)
	var ends []<-chan finished
	for i, data := range []string{"a", "b", "c"} {
		txn, _ := voted(t, s, storage.OID(i+1), map[bool]storage.TID{true: first}[i == 0], data)
		ends = append(ends, finishLater(t, txn))
		if i == 0 {
			<-g.reached
		}
	}
	wantQueued(t, s, 3)
	if found, _ := check(t, s.Name(), filestorage.InspectOptions{Opaque: true, Live: true}); len(found) > 0 {
		t.Errorf("found: %v", found)
	}
	g.open.Store(true)
	g.pass <- nil
	for _, end := range ends {
		<-end
	}
}

// A record is repaired with the majority's data, which does not match its checksum.
func TestRepairedTransactionIsNotTreatedAsTorn(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	tid := put(t, s, 2, "the second")
	f, err := os.OpenFile(s.Name(), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte("tXe"), int64(bytes.Index(read(t, s.Name()), []byte("the second")))); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.MendRecord(t.Context(), 2, tid, []byte("tXe second"), []byte("the SECOND")); err != nil {
		t.Fatal(err)
	}
	if found, _ := check(t, s.Name(), filestorage.InspectOptions{Opaque: true}); len(found) > 0 {
		t.Errorf("findings after the repair: %v", found)
	}
	if r := repairedAs(t, read(t, s.Name())); r != nil {
		t.Errorf("cut off after a kill: %+v", r)
	}
}

// The end of a file is durable after a truncation or a pack, so a later change to it is damage.
func TestTailIsNotTreatedAsTornAfterATruncationOrPack(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(context.Context, *filestorage.Storage, []storage.TID) error{
		"cut": func(ctx context.Context, s *filestorage.Storage, tids []storage.TID) error {
			return s.TruncateAfter(ctx, tids[1], tids[2])
		},
		"pack": func(ctx context.Context, s *filestorage.Storage, tids []storage.TID) error {
			return s.Pack(ctx, storage.PackOptions{Through: tids[0]})
		},
	} {
		s := unindexed(t)
		tids := []storage.TID{put(t, s, 1, "one"), put(t, s, 2, "the second"), put(t, s, 3, "three")}
		if err := change(t.Context(), s, tids); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		put(t, s, 4, "four")
		content := read(t, s.Name())
		content[bytes.Index(content, []byte("the second"))] ^= 1
		if r := repairedAs(t, content); r != nil {
			t.Errorf("%s: cut off: %+v", name, r)
		}
	}
}

// noSpaceForCopies simulates a disk without space for a copy of the truncated bytes.
type noSpaceForCopies struct {
	filestorage.File
	path string
}

func (f noSpaceForCopies) ReadAt(b []byte, off int64) (int, error) {
	if _, err := os.Lstat(f.path + ".torn0"); err == nil { // the copy is being written
		return 0, syscall.ENOSPC
	}
	return f.File.ReadAt(b, off)
}

// A server that was killed on a full disk must start again, because only a pack can free space.
// Committed data is kept in any case.
func TestOpenOnAFullDiskDropsAnUnfinishedTransactionWithoutSavingIt(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	whole := read(t, s.Name())
	put(t, s, 2, "two")
	committed := read(t, s.Name())
	voted(t, s, 3, 0, "three")
	unfinished := read(t, s.Name())
	committed[bytes.Index(committed, []byte("two"))] ^= 1 // it may be torn
	for _, c := range []struct {
		content []byte
		starts  bool
	}{{unfinished, true}, {unfinished[:len(unfinished)-20], true}, {committed, false}} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		write(t, path, c.content)
		s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File { return noSpaceForCopies{f, path} })
		if (err == nil) != c.starts {
			t.Fatalf("Open of %d bytes: %v", len(c.content), err)
		}
		if err != nil {
			if !errors.Is(err, syscall.ENOSPC) || !bytes.Equal(read(t, path), c.content) {
				t.Errorf("Open: %v; or the file has changed", err)
			}
			continue
		}
		if r := s.Repaired(); r == nil || r.Kept != "" || r.Offset <= int64(len(whole)) {
			t.Errorf("Repaired = %+v", r)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// roundTripped returns a file as a conversion to RelStorage and back leaves it: each transaction has
// its old position and checksum, and its records sorted by oid. sizes has the number of records of each.
func roundTripped(t *testing.T, prefix string, sizes ...int) []byte {
	t.Helper()
	s := unindexed(t)
	next := storage.OID(0)
	for _, n := range sizes {
		commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for i := range storage.OID(n) {
				oid := next + storage.OID(n) - 1 - i
				err = errors.Join(err, txn.Store(t.Context(), oid, 0, []byte(prefix+storagetest.Pickled(fmt.Sprintf("object %d;", oid)))))
			}
			return err
		})
		next += storage.OID(n)
	}
	b := read(t, s.Name())
	for pos := 4; pos < len(b); {
		end := pos + int(binary.BigEndian.Uint64(b[pos+8:]))
		first := pos + 23 + int(binary.BigEndian.Uint16(b[pos+21:]))
		var records [][]byte
		for at := first; at < end; at += len(records[len(records)-1]) {
			records = append(records, b[at:at+42+int(binary.BigEndian.Uint64(b[at+34:]))])
		}
		slices.SortFunc(records, func(a, b []byte) int { return cmp.Compare(string(a[:8]), string(b[:8])) })
		copy(b[first:], slices.Concat(records...))
		pos = end + 8
	}
	return b
}

func fileWith(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, content)
	return path
}

// wantRefused checks that Open refuses the file with this advice and leaves it unchanged.
func wantRefused(t *testing.T, path, advice string) {
	t.Helper()
	before := read(t, path)
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err == nil {
		defer s.Close()
		t.Fatalf("the file was opened; cut off: %+v", s.Repaired())
	}
	if corrupt := wantErr[*storage.CorruptError](t, err); !strings.Contains(corrupt.Reason, advice) {
		t.Errorf("the error lacks %q: %v", advice, err)
	}
	if !bytes.Equal(read(t, path), before) {
		t.Error("the file was changed")
	}
}

func TestFileWithReorderedRecordsIsServedCompletely(t *testing.T) {
	t.Parallel()
	for _, sizes := range [][]int{{1, 3, 3, 3}, {20, 20, 20}, {1, 1, 7}, {3, 3, 1}, {2}} {
		content := roundTripped(t, "", sizes...)
		for _, readOnly := range []bool{true, false} {
			path := fileWith(t, content)
			s := openFor(t, path, filestorage.Options{ReadOnly: readOnly})
			if n := len(transactionsIn(t, s)); n != len(sizes) || s.Repaired() != nil || !bytes.Equal(read(t, path), content) {
				t.Errorf("%v: %d transactions; cut off: %+v", sizes, n, s.Repaired())
			}
		}
	}
}

func TestWrongChecksumsThatNoCrashExplainsAreRefused(t *testing.T) {
	t.Parallel()
	for name, content := range map[string][]byte{
		"encrypted records":         roundTripped(t, ".e", 3, 3, 3),
		"too many orders to try":    roundTripped(t, "", 1, 1, 20),
		"text replaced in the file": bytes.ReplaceAll(roundTripped(t, "", 1, 1, 1), []byte("object"), []byte("thingy")),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := fileWith(t, content)
			wantRefused(t, path, "zeoraid fs rechecksum")
			fresh := path + ".new"
			if n, err := filestorage.Rechecksum(t.Context(), path, fresh, filestorage.InspectOptions{}); n == 0 || err != nil {
				t.Fatalf("Rechecksum = %d, %v", n, err)
			}
			if !bytes.Equal(read(t, path), content) {
				t.Error("the original was changed")
			}
			if found, _ := check(t, fresh, filestorage.InspectOptions{}); len(found) > 0 {
				t.Errorf("the copy has findings: %v", found)
			}
			s := openFor(t, fresh, filestorage.Options{})
			tids := transactionsIn(t, s)
			if len(tids) != 3 {
				t.Fatalf("the copy has %d transactions, want 3", len(tids))
			}
			if proof, err := s.Prove(t.Context(), tids[2], nil); proof != storage.ProofNone || err != nil {
				t.Errorf("a recomputed checksum gives proof %v, %v", proof, err)
			}
		})
	}
}

// A torn transaction whose records happen to be sorted is still cut off without an operator.
func TestATornTransactionWithSortedRecordsIsCut(t *testing.T) {
	t.Parallel()
	for _, records := range []storage.OID{3, 20} {
		s := unindexed(t)
		put(t, s, 0, storagetest.Pickled("root"))
		durable := len(read(t, s.Name()))
		commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for oid := range records {
				err = errors.Join(err, txn.Store(t.Context(), oid+1, 0, []byte(storagetest.Pickled(strings.Repeat("x", 2000)))))
			}
			return err
		})
		content := read(t, s.Name())
		clear(content[1024:1536])
		if r := repairedAs(t, content); r == nil || r.Offset != int64(durable) {
			t.Errorf("%d records: cut off %+v, want all from %d on", records, r, durable)
		}
	}
}

// A power failure may lose a sector of a long description and leave all records intact.
func TestATransactionWithATornDescriptionIsCut(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 0, storagetest.Pickled("root"))
	durable := len(read(t, s.Name()))
	commit(t, s, storage.Meta{Description: bytes.Repeat([]byte("/plone/page\n"), 200)}, func(txn storage.Txn) (err error) {
		for oid := range storage.OID(20) {
			err = errors.Join(err, txn.Store(t.Context(), oid+1, 0, []byte(storagetest.Pickled("new"))))
		}
		return err
	})
	content := read(t, s.Name())
	clear(content[1024:1536])
	if r := repairedAs(t, content); r == nil || r.Offset != int64(durable) {
		t.Errorf("cut off %+v, want all from %d on", r, durable)
	}
}

func TestAPackOfAReorderedFileNamesTheRemedy(t *testing.T) {
	t.Parallel()
	path := fileWith(t, roundTripped(t, "", 3, 3))
	s := openFor(t, path, filestorage.Options{})
	all := storage.PackOptions{Through: storage.MaxTID, GC: true}
	if err := s.Pack(t.Context(), all); err == nil || !strings.Contains(err.Error(), "zeoraid fs rechecksum") {
		t.Errorf("Pack: %v", err)
	}
	_, err := filestorage.Rechecksum(t.Context(), path, path+".new", filestorage.InspectOptions{})
	wantErr[*filestorage.LockedError](t, err)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := filestorage.Rechecksum(t.Context(), path, path+".new", filestorage.InspectOptions{}); err != nil {
		t.Fatal(err)
	}
	if err := openFor(t, path+".new", filestorage.Options{}).Pack(t.Context(), all); err != nil {
		t.Errorf("Pack of the copy: %v", err)
	}
}

func TestRechecksumNeitherHidesDamageNorOverwrites(t *testing.T) {
	t.Parallel()
	content := roundTripped(t, "", 3, 3)
	path := fileWith(t, content)
	_, err := filestorage.Rechecksum(t.Context(), path, path, filestorage.InspectOptions{})
	if wantErr[*storage.InvalidError](t, err); !bytes.Equal(read(t, path), content) {
		t.Error("the file was overwritten")
	}
	content[len(content)-9] = 0 // the end of the last pickle
	path = fileWith(t, content)
	wantRefused(t, path, "a crash does not explain")
	_, err = filestorage.Rechecksum(t.Context(), path, path+".new", filestorage.InspectOptions{})
	wantErr[*storage.InvalidError](t, err)
	if _, err := os.Lstat(path + ".new"); err == nil {
		t.Error("a copy was left")
	}
}

// The seal of an unfinished transaction shows that the one before it was acknowledged.
func TestDamageBeforeAnUnfinishedTransactionIsNotCut(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	put(t, s, 2, "acknowledged")
	durable := len(read(t, s.Name()))
	voted(t, s, 3, 0, "unfinished")
	content := read(t, s.Name())
	content[bytes.Index(content, []byte("acknowledged"))] ^= 1
	for _, size := range []int{len(content), len(content) - 10} {
		if r := repairedAs(t, content[:size]); r == nil || r.Offset != int64(durable) {
			t.Errorf("cut off %+v, want all from %d on", r, durable)
		}
	}
}

// An interrupted copy into a preallocated file leaves zeros in place of many durable transactions.
func TestAZeroedEndThatWasDurableIsRefused(t *testing.T) {
	t.Parallel()
	for name, durability := range map[string]filestorage.Durability{"the index shows it": filestorage.Sync, "no group commit": filestorage.NoSync} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "Data.fs")
			s := openFor(t, path, filestorage.Options{Durability: durability})
			for oid := range storage.OID(6) {
				put(t, s, oid, fmt.Sprintf("object %d", oid))
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			content := read(t, path)
			at := bytes.Index(content, []byte("object 2"))
			if durability == filestorage.NoSync {
				remove(t, path+".index")
			}
			write(t, path, append(content[:at:at], make([]byte, len(content)-at)...))
			wantRefused(t, path, "zeoraid fs recover")
			write(t, path, content[:at]) // a backup taken during a commit, with a newer index
			if n := len(transactionsIn(t, openFor(t, path, filestorage.Options{}))); n != 2 {
				t.Errorf("the backup has %d transactions, want 2", n)
			}
		})
	}
}

func TestPackOutputNewerThanTheDataFileIsKept(t *testing.T) {
	t.Parallel()
	content, ends, _ := history(t)
	for size, kept := range map[int]bool{0: true, ends[1]: true, len(content): false} {
		path := fileWith(t, content[:size])
		write(t, path+".pack", content)
		openFor(t, path, filestorage.Options{})
		if got, _ := os.ReadFile(path + ".pack0"); bytes.Equal(got, content) != kept {
			t.Errorf("data file of %d bytes: %d bytes of the pack were kept", size, len(got))
		}
	}
}

func TestEncryptedRecordsAreNotDamage(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, ".e\x93\x11 old")
	last := put(t, s, 0, ".e\x93\x11 new")
	err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true})
	if err == nil || !strings.Contains(err.Error(), "pack-gc false") || strings.Contains(err.Error(), "damaged") {
		t.Errorf("Pack: %v", err)
	}
	if found, _ := check(t, s.Name(), filestorage.InspectOptions{}); len(found) > 0 {
		t.Errorf("Check: %v", found)
	}
	if _, found, report, err := salvage(t, s.Name(), filestorage.InspectOptions{}); err != nil || len(found) > 0 || report.Records != 2 {
		t.Errorf("Recover: %v, %+v, %v", found, report, err)
	}
	pack(t, s, last, false)
}

// withoutHardLinks is a file system such as FAT or some network shares.
type withoutHardLinks struct{ filestorage.DirOps }

func (withoutHardLinks) Link(string, string) error { return errors.ErrUnsupported }

func TestAPackWithoutHardLinksNamesTheConfigurationKey(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, "old")
	s.SetDir(withoutHardLinks{filestorage.OSDir()})
	err := s.Pack(t.Context(), storage.PackOptions{Through: put(t, s, 0, "new")})
	if err == nil || !strings.Contains(err.Error(), "pack-keep-old false") {
		t.Errorf("Pack: %v", err)
	}
}
