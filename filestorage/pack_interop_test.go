//go:build interop

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// The random histories include cycles, undone and deleted objects, weak and cross-database
// references, relinked objects and earlier packs. The packed file must equal Python's, byte for
// byte. Where Python would lose an object that a later record references, the comparison uses a
// Python with that bug fixed.
func TestPackMakesTheFileThatPythonMakes(t *testing.T) {
	t.Parallel()
	const histories = 60
	first := seeded.Seed(t)
	dir := t.TempDir()
	var tally packTally
	// The second seed is a regression case: an undone creation of the root, repeated later.
	for _, r := range []struct{ first, n uint64 }{{first, histories}, {979583045, 1}} {
		cmd := exec.CommandContext(t.Context(), testutil.Python(t), filepath.Join("testdata", "pack.py"), dir,
			fmt.Sprint(r.first), fmt.Sprint(r.n))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("python: %v\n%s", err, out)
		}
		for seed := r.first; seed < r.first+r.n; seed++ {
			packAsPython(t, filepath.Join(dir, fmt.Sprint(seed)), &tally)
		}
	}
	t.Logf("%+v", tally)
	if tally.plain < histories/4 || tally.changed < histories/4 || tally.mended == 0 {
		t.Errorf("the histories do not show much: %+v", tally)
	}
}

// packTally counts the packs that were compared.
type packTally struct {
	plain   int // equal to Python's result
	mended  int // equal to the result of the fixed Python
	failed  int // Python fails; compared with the log before the pack only
	changed int // the pack changed the file
}

// packAsPython packs the database in dir according to its plan, and compares each step.
func packAsPython(t *testing.T, dir string, tally *packTally) {
	t.Helper()
	path := filepath.Join(dir, "Data.fs")
	order := strings.Split(strings.TrimSpace(string(read(t, filepath.Join(dir, "plan")))), "\n")
	asPlain := true // whether the unmodified Python has produced the same file so far
	for i, line := range order {
		published, gc, _ := strings.Cut(line, " ")
		through, err := storage.ParseTID(published)
		if err != nil {
			t.Fatal(err)
		}
		opts := storage.PackOptions{Through: through, GC: gc == "1"}
		before := read(t, path)
		s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		log := readLog(t, s)
		if err := s.Pack(t.Context(), opts); err != nil {
			if _, err := os.Stat(filepath.Join(dir, fmt.Sprintf("%d.keep.fs", i+1))); err == nil {
				t.Errorf("%s: pack %d (%+v): %v", dir, i+1, opts, err)
			}
			wantErr[*storage.InvalidError](t, err) // there was no root
			return
		}
		checkPacked(t, fmt.Sprintf("%s: pack %d (%+v)", dir, i+1, opts), log, readLog(t, s), opts)
		live := mustDump(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		again := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		if mustDump(t, again) != live {
			t.Errorf("%s: pack %d (%+v): before closing there was something else than afterwards", dir, i+1, opts)
		}
		if err := again.Close(); err != nil {
			t.Fatal(err)
		}
		got := read(t, path)
		if !bytes.Equal(before, got) {
			tally.changed++
		}
		plain, err1 := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%d.plain.fs", i+1)))
		keep, err2 := os.ReadFile(filepath.Join(dir, fmt.Sprintf("%d.keep.fs", i+1)))
		switch {
		case err1 == nil && bytes.Equal(plain, got):
			tally.plain++
		case err2 == nil && bytes.Equal(keep, got):
			tally.mended++
			asPlain = false
		case (err1 != nil || !asPlain) && err2 != nil:
			tally.failed++
			return // later steps of Python are missing too
		default:
			t.Errorf("%s: pack %d (%+v) makes %d bytes of %d, Python %d and %d", dir, i+1, opts, len(got), len(before), len(plain), len(keep))
			return
		}
	}
}

// In random histories with undos, FindKept must name exactly the objects whose revision at the pack
// time survives our pack but not Python's.
func TestFindKeptListsTheObjectsThatOnlyPythonDrops(t *testing.T) {
	t.Parallel()
	histories, first := seeded.Number(t, "RAIDSTORAGE_KEPT_HISTORIES", 60), seeded.Seed(t)
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), testutil.Python(t), filepath.Join("testdata", "pack.py"), dir, fmt.Sprint(first), fmt.Sprint(histories))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("python: %v\n%s", err, out)
	}
	var tally keptTally
	for seed := first; seed < first+histories; seed++ {
		keptAsPython(t, filepath.Join(dir, fmt.Sprint(seed)), &tally)
	}
	t.Logf("%+v", tally)
	if tally.packs < int(histories)/3 || tally.kept < 3 {
		t.Errorf("the histories do not show much: %+v", tally)
	}
}

// keptTally counts packs.
type keptTally struct {
	packs  int // packs compared
	kept   int // packs in which Python drops an object that we keep
	later  int // of those, packs in which that object was written later
	memory int // packs for which memstorage names more objects
}

// keptAsPython compares each step of the plan in dir, starting from Python's file before that step.
func keptAsPython(t *testing.T, dir string, tally *keptTally) {
	t.Helper()
	before := filepath.Join(dir, "Data.fs")
	order := strings.Split(strings.TrimSpace(string(read(t, filepath.Join(dir, "plan")))), "\n")
	for i, line := range order {
		published, gc, _ := strings.Cut(line, " ")
		through, err := storage.ParseTID(published)
		if err != nil {
			t.Fatal(err)
		}
		after := filepath.Join(dir, fmt.Sprintf("%d.plain.fs", i+1))
		if _, err := os.Stat(after); errors.Is(err, os.ErrNotExist) {
			return // Python fails
		}
		if gc == "1" {
			checkKeptInStep(t, fmt.Sprintf("%s: pack %d to %v", dir, i+1, through), before, after, through, tally)
		}
		before = after
	}
}

func checkKeptInStep(t *testing.T, name, before, after string, through storage.TID, tally *keptTally) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.WriteFile(path, read(t, before), 0o666); err != nil {
		t.Fatal(err)
	}
	s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
	defer s.Close()
	log, python := readLog(t, s), fileLog(t, after)
	if reflect.DeepEqual(stripPointers(log), stripPointers(python)) && !slices.ContainsFunc(log, func(txn logTxn) bool {
		return txn.Meta.TID <= through && txn.Meta.Status != storage.StatusPacked
	}) {
		return // redundant
	}
	mem := memoryWith(t, log)
	nothing := func(context.Context) error { return nil }
	garbage, kept, err := s.FindKept(t.Context(), through, nothing)
	if err != nil {
		t.Errorf("%s: %v", name, err)
		return
	}
	garbageInMemory, keptInMemory, err := mem.FindKept(t.Context(), through, nothing)
	if err != nil {
		t.Errorf("%s: in memory: %v", name, err)
	}
	if err := s.Pack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: garbage}); err != nil {
		t.Fatal(err)
	}
	ours, theirs, later, empty := map[storage.OID]storage.TID{}, map[revisionID]bool{}, map[storage.OID]bool{}, map[storage.OID]bool{}
	for _, txn := range python {
		for _, rec := range txn.Records {
			theirs[revisionID{rec.OID, rec.TID}] = true
		}
	}
	for _, txn := range readLog(t, s) {
		for _, rec := range txn.Records {
			if rec.TID > through {
				later[rec.OID] = true
			} else {
				ours[rec.OID], empty[rec.OID] = rec.TID, rec.Data == nil
			}
		}
	}
	var want []storage.OID
	for oid, tid := range ours {
		if !theirs[revisionID{oid, tid}] {
			want = append(want, oid)
		}
	}
	slices.Sort(want)
	if !slices.Equal(kept, want) {
		t.Errorf("%s: FindKept names %v, Python drops %v", name, kept, want)
	}
	for _, oid := range want {
		// A restored deletion is a record in a file, but not in memstorage.
		if !empty[oid] && !slices.Contains(keptInMemory, oid) && !slices.Contains(garbageInMemory, oid) {
			t.Errorf("%s: in memory FindKept does not name %v", name, oid)
		}
	}
	tally.packs++
	if len(want) > 0 {
		tally.kept++
	}
	if slices.ContainsFunc(want, func(oid storage.OID) bool { return later[oid] }) {
		tally.later++
	}
	if len(keptInMemory) > len(want) {
		tally.memory++
	}
}

// fileLog reads a file's log without changing it.
func fileLog(t *testing.T, path string) []logTxn {
	t.Helper()
	s := openFor(t, path, filestorage.Options{ReadOnly: true})
	defer s.Close()
	return readLog(t, s)
}

// memoryWith returns a memory storage with that log.
func memoryWith(t *testing.T, log []logTxn) *memstorage.Storage {
	t.Helper()
	s := memstorage.New("memory")
	for _, txn := range log {
		commit(t, s, txn.Meta, func(to storage.Txn) (err error) {
			for _, rec := range txn.Records {
				err = errors.Join(err, to.Restore(t.Context(), rec))
			}
			return err
		})
	}
	return s
}

// checkPacked compares a packed log with the original, using only the storage contract.
func checkPacked(t *testing.T, name string, before, after []logTxn, opts storage.PackOptions) {
	t.Helper()
	if reflect.DeepEqual(stripPointers(before), stripPointers(after)) {
		return // nothing to free, or redundant
	}
	early := func(log []logTxn) int {
		return len(log) - len(slices.Collect(func(yield func(logTxn) bool) {
			for _, txn := range log {
				if txn.Meta.TID > opts.Through && !yield(txn) {
					return
				}
			}
		}))
	}
	nb, na := early(before), early(after)
	if !reflect.DeepEqual(stripPointers(before[nb:]), stripPointers(after[na:])) {
		t.Errorf("%s: the transactions after the pack time changed", name)
	}
	must, may := packModel(before[:nb], before[nb:], opts.GC)
	for _, txn := range after[:na] {
		if txn.Meta.Status != storage.StatusPacked || len(txn.Records) == 0 {
			t.Errorf("%s: transaction %v has status %q and %d records", name, txn.Meta.TID, txn.Meta.Status, len(txn.Records))
		}
		for _, rec := range txn.Records {
			at := revisionID{rec.OID, rec.TID}
			data, needed := must[at]
			if !needed {
				data, needed = may[at]
			}
			if !needed || data != string(rec.Data) {
				t.Errorf("%s: the log has %v at %v, which is not needed or not so", name, rec.OID, rec.TID)
			}
			delete(must, at)
		}
	}
	for at := range must {
		t.Errorf("%s: object %v at %v is gone", name, at.oid, at.tid)
	}
}

type revisionID struct {
	oid storage.OID
	tid storage.TID
}

// packModel returns the revisions that must stay, and those that may stay because later records
// repeat them.
func packModel(early, later []logTxn, gc bool) (must, may map[revisionID]string) {
	current := map[storage.OID]storage.Record{}
	all := map[revisionID]storage.Record{}
	for _, txn := range early {
		for _, rec := range txn.Records {
			current[rec.OID] = rec
			all[revisionID{rec.OID, rec.TID}] = rec
		}
	}
	must, may = map[revisionID]string{}, map[revisionID]string{}
	reached := map[storage.OID]bool{}
	todo := []storage.OID{0}
	if !gc {
		for oid := range current {
			todo = append(todo, oid)
		}
	}
	for _, txn := range later {
		for _, rec := range txn.Records {
			refs, _ := pickleref.References(nil, rec.Data)
			todo = append(todo, refs...)
			if gc {
				// Python's undo records may point to any revision.
				for at, old := range all {
					if at.oid == rec.OID {
						may[at] = string(old.Data)
					}
				}
			}
		}
	}
	for len(todo) > 0 {
		oid := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		rec := current[oid]
		if reached[oid] {
			continue
		}
		reached[oid] = true
		if rec.Data == nil {
			if rec.TID != 0 {
				may[revisionID{oid, rec.TID}] = "" // an undone creation
			}
			continue
		}
		must[revisionID{oid, rec.TID}] = string(rec.Data)
		if refs, err := pickleref.References(nil, rec.Data); gc && err == nil {
			todo = append(todo, refs...)
		}
	}
	return must, may
}

// stripPointers returns the log without back pointers.
func stripPointers(log []logTxn) []logTxn {
	var out []logTxn
	for _, txn := range log {
		txn.Records = slices.Clone(txn.Records)
		for i := range txn.Records {
			txn.Records[i].DataTID = 0
		}
		out = append(out, txn)
	}
	return out
}
