package mirrortests

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// If the same transaction is corrupted on both replicas, checksums cannot decide.
func TestChecksumsCannotDecideIfBothReplicasAreCorrupt(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.durability = filestorage.Sync
	d.fill()
	d.corruptWith(func() {
		d.corruptFile(0, "another object", 3, "#")
		d.corruptFile(1, "another object", 4, "#")
	})
	if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || !strings.Contains(report.Listed[0].Detail, "no copy has a majority") {
		t.Errorf("the report is %+v", report)
	}
	d.wantUnchanged()
	s := d.storage("b1")
	for tid, want := range map[raidstorage.TID]storage.Proof{d.tids[0]: raidstorage.ProofRight, 1: raidstorage.ProofNone} {
		if proof, err := s.Prove(t.Context(), tid, nil); err != nil || proof != want {
			t.Errorf("the proof of %v is %v (%v), want %v", tid, proof, err, want)
		}
	}
}

// A backend that was recovered from a damaged one has the same damage. Together they do not outvote
// the replica that holds the committed data.
func TestCopiedDamageDoesNotOutvoteAnIntactReplica(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.durability, d.cfg.WriteQuorum = filestorage.Sync, 1
	d.fill()
	d.disable("b1")
	d.disable("b3")
	d.corruptFile(1, "another object", 3, "#")
	if err := errors.Join(os.RemoveAll(d.file(2)), os.RemoveAll(d.file(2)+".index")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"b3", "b1"} {
		if err := d.m.Recover(t.Context(), name); err != nil {
			t.Fatal(err)
		}
	}
	d.wantInSync("b1", "b2", "b3")
	if report := d.repair(); report.Repaired != 2 || report.Findings != 2 || report.Listed[0].Backend == "b1" || report.Listed[1].Backend == "b1" {
		t.Errorf("the report is %+v", report)
	}
	if report := d.repair(); report.Findings != 0 {
		t.Errorf("then the report is %+v", report)
	}
}

// A pack copies the data that an undo points to into the undo's transaction. If that data was
// corrupted, the new checksum must not validate it.
func TestPackDoesNotGiveCorruptDataAValidChecksum(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.durability, d.cfg.WriteQuorum = filestorage.Sync, 1
	d.fill()
	tid := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(t.Context(), 2, d.tids[3], []byte(storagetest.Pickled("a mistake")))
	})
	storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(t.Context(), txn, tid) })
	last := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(t.Context(), 77, 0, []byte(storagetest.Pickled("more")))
	})
	for i, name := range []string{"b2", "b3"} {
		d.disable(name)
		if err := errors.Join(os.RemoveAll(d.file(i+1)), os.RemoveAll(d.file(i+1)+".index")); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(d.m.Recover(t.Context(), name), d.storage(name).Flush(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
	d.faulty("b1").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Times: 1,
		Hook: func() { d.corruptFile(0, "another object", 3, "#") }}) // after the first comparison
	if err := d.m.Pack(t.Context(), raidstorage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	d.wantInSync("b1", "b2", "b3")
	d.repair()
	for i := range d.dirs {
		if b, err := os.ReadFile(d.file(i)); err != nil || !bytes.Contains(b, []byte("another object")) {
			t.Errorf("b%d has lost what was right (%v)", i+1, err)
		}
	}
}

// Two records of one transaction are corrupted, one on each disk, and b2 has no checksums. The
// intact record on b1 is kept, and the checksum on b1 confirms b2's version of the other record.
func TestChecksumCoversAllRecordsOfATransaction(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.durability = filestorage.Sync
	d.served(1)
	d.fill()
	storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return errors.Join(txn.Store(t.Context(), 70, 0, []byte(storagetest.Pickled("seventy"))),
			txn.Store(t.Context(), 71, 0, []byte(storagetest.Pickled("one more"))))
	})
	d.corruptFile(1, "seventy", 3, "#")
	d.corruptFile(0, "one more", 3, "#")
	d.repair()
	b, err := os.ReadFile(d.file(0))
	if err != nil || !bytes.Contains(b, []byte("seventy")) || !bytes.Contains(b, []byte("one more")) {
		t.Errorf("b1 has not both records (%v)", err)
	}
}

// Each source has other damage, so the recovery must alternate between them.
func TestRecoveryCopiesTheIntactReplicaOfEachTransaction(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.durability = filestorage.Sync
	d.fill()
	d.disable("b3")
	d.corruptFile(0, "first revision", 3, "#")
	d.corruptFile(1, "another object", 3, "#")
	if err := errors.Join(os.Remove(d.file(2)), os.RemoveAll(d.file(2)+".index"), d.m.Recover(t.Context(), "b3")); err != nil {
		t.Fatal(err)
	}
	d.wantInSync("b1", "b2", "b3")
	report := d.repair()
	if report.Repaired != 2 || slices.ContainsFunc(report.Listed, func(f raidstorage.Finding) bool { return f.Backend == "b3" }) {
		t.Errorf("the report is %+v, want one repair on each source", report)
	}
}
