package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// sealedFile returns a file of three transactions, as a crashed process leaves it.
func sealedFile(t *testing.T) (path string, content []byte) {
	t.Helper()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{SaveIndexAfter: -1})
	for oid, data := range []string{"the first of all", "one in the middle", "the last of them"} {
		put(t, s, storage.OID(oid), data)
	}
	path = filepath.Join(t.TempDir(), "Data.fs")
	return path, read(t, s.Name())
}

// A checksum mismatch in the last transaction may be a torn write. An earlier transaction was
// acknowledged, and must be kept for repair.
func TestOnlyAPossiblyTornTailIsTruncated(t *testing.T) {
	t.Parallel()
	for damaged, want := range map[string]int{"": 3, "the last": 2, "in the middle": 3, "the first": 3} {
		path, content := sealedFile(t)
		if damaged != "" {
			at := bytes.Index(content, []byte(damaged))
			clear(content[at : at+3])
		}
		write(t, path, content)
		s := openFor(t, path, filestorage.Options{})
		n := 0
		for _, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
			if err != nil {
				t.Fatal(err)
			}
			n++
		}
		repaired := s.Repaired()
		if n != want || (repaired != nil) != (want < 3) {
			t.Errorf("%q changed: %d transactions, repaired %+v", damaged, n, repaired)
		}
		if repaired != nil && !bytes.Equal(read(t, repaired.Kept), content[repaired.Offset:]) {
			t.Errorf("%s is not what was cut off", repaired.Kept)
		}
		put(t, s, 7, "it goes on")
	}
}

// A copied transaction with the packed status was durable before it got that status.
func TestPackedTransactionsAreNotTorn(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{SaveIndexAfter: -1})
	for tid := storage.TID(100); tid < 103; tid++ {
		commit(t, s, storage.Meta{TID: tid, Status: storage.StatusPacked}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: 1, TID: tid, Data: fmt.Appendf(nil, "revision %d", tid)})
		})
	}
	content := read(t, s.Name())
	content[bytes.Index(content, []byte("revision 102"))] ^= 1
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, content)
	if again := openFor(t, path, filestorage.Options{}); again.Repaired() != nil {
		t.Errorf("Open truncated a packed transaction as torn: %+v", again.Repaired())
	} else if proof, err := again.Prove(t.Context(), 102, nil); err != nil || proof != storage.ProofWrong {
		t.Errorf("its proof is %v (%v)", proof, err)
	}
}

// A client's extension is returned unchanged, however often it is copied with its checksum.
func TestExtensionsRoundTrip(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	var want []string
	for _, ext := range []string{"", "}.", "}q\x00U\x01aK\x01s.", strings.Repeat("long ", 13_107)} {
		commit(t, s, storage.Meta{Extension: []byte(ext)}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), storage.OID(len(want)), 0, []byte("data"))
		})
		want = append(want, ext)
	}
	infos, err := s.UndoLog(t.Context(), 0, 10, nil)
	if err != nil || len(infos) != len(want) {
		t.Fatalf("the undo log has %d transactions (%v)", len(infos), err)
	}
	i := 0
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		if undo := infos[len(infos)-1-i]; string(txn.Extension) != want[i] || string(undo.Extension) != want[i] {
			t.Errorf("transaction %d has %q, in the undo log %q; want %q", i, txn.Extension, undo.Extension, want[i])
		}
		i++
	}
}

// A truncated voted transaction may reappear after a power failure, and after a transaction without
// a checksum Open cannot detect torn writes. In both cases, the next transaction is synced before
// its status is written.
func TestDataIsSyncedBeforeStatusIfTornWritesAreUndetectable(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	g.open.Store(true)
	last := put(t, s, 1, "text")
	for n, c := range []struct {
		what  string
		do    func()
		syncs int64
	}{
		{"nothing", func() {}, 1},
		{"an aborted vote", func() { abortVoted(t, s) }, 2},
		{"nothing again", func() {}, 1},
		{"the last record was overruled", func() {
			if _, err := s.MendRecord(t.Context(), 1, last, []byte("text"), []byte("test")); err != nil {
				t.Fatal(err)
			}
		}, 2},
		{"nothing at last", func() {}, 1},
	} {
		c.do()
		before := g.syncs.Load()
		last = put(t, s, 1, "text")
		if got := g.syncs.Load() - before; got != c.syncs {
			t.Errorf("commit %d, after %s: %d syncs, want %d", n, c.what, got, c.syncs)
		}
	}
}

// Transactions that survive a pack keep their checksums.
func TestPackedTransactionsHaveChecksums(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	var tids []storage.TID
	for n := range 6 {
		tids = append(tids, commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			err := txn.Store(t.Context(), storage.OID(n), 0, []byte(storagetest.Pickled(fmt.Sprint("object ", n))))
			if n == 2 {
				err = errors.Join(err, txn.Store(t.Context(), 0, tids[0], []byte(storagetest.Pickled("the first one, again"))))
			}
			return err
		}))
	}
	size := len(read(t, s.Name()))
	if err := s.Pack(t.Context(), storage.PackOptions{Through: tids[3]}); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	content := read(t, s.Name())
	if len(content) >= size {
		t.Fatal("nothing was packed")
	}
	for _, data := range []string{"object 1", "object 2", "the first one", "object 4", "object 5"} {
		changed := bytes.Clone(content)
		changed[bytes.Index(content, []byte(data))] ^= 1 // still a valid pickle
		path := filepath.Join(t.TempDir(), "Data.fs")
		write(t, path, changed)
		var kinds []string
		opts := filestorage.InspectOptions{Found: func(f filestorage.Finding) { kinds = append(kinds, f.Kind) }}
		if _, err := filestorage.Check(t.Context(), path, opts); err != nil || !slices.Equal(kinds, []string{"checksum"}) {
			t.Errorf("%q changed: found %v (%v)", data, kinds, err)
		}
	}
}

// A repair that replaces data with a correct checksum voids that checksum.
func TestRepairOfAValidRecordVoidsItsChecksum(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	was, now := []byte(storagetest.Pickled("one text")), []byte(storagetest.Pickled("two text"))
	tid := put(t, s, 1, string(was))
	put(t, s, 2, storagetest.Pickled("another"))
	for _, want := range []storage.Proof{storage.ProofRight, storage.ProofNone} {
		if proof, err := s.Prove(t.Context(), tid, nil); err != nil || proof != want {
			t.Errorf("the proof is %v (%v), want %v", proof, err, want)
		}
		if want == storage.ProofRight {
			if _, err := s.MendRecord(t.Context(), 1, tid, was, now); err != nil {
				t.Fatal(err)
			}
		}
	}
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil || len(txn.Extension) > 0 {
			t.Errorf("%v has the extension %q (%v)", txn.TID, txn.Extension, err)
		}
	}
}
