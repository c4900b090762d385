//go:build long

package mirrortests

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A wrong index does not discredit the data on any backend, and is neither repaired nor used for a
// repair. Its backend is degraded, with advice for the operator.
func TestBackendWithADamagedIndexIsDegradedNotRepaired(t *testing.T) {
	t.Parallel()
	for what, other := range map[string]raidstorage.OID{"an older revision": 0, "another object": 1} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, 2)
			spoilt := d.spoilIndex(1, other)
			report := d.repair()
			if report.Repaired != 0 || report.Wrong["b2"] != 1 || len(report.Wrong) != 1 || !slices.Equal(report.Degraded, []string{"b2"}) ||
				!strings.Contains(report.Listed[0].Detail, "remove the .index file") {
				t.Fatalf("the report is %+v", report)
			}
			d.wantAsBefore()
			d.wantInSync("b1")
			if _, reason := mirrorfixture.State(d.m, "b2"); !strings.Contains(reason, "remove the .index file") {
				t.Errorf("the reason is %s", reason)
			}
			if err := d.m.Disable(t.Context(), "b2", "its index"); err != nil {
				t.Fatal(err)
			}
			if err := os.Remove(d.file(1) + ".index"); err != nil {
				t.Fatal(err)
			}
			if err := d.m.Recover(t.Context(), "b2"); err != nil {
				t.Fatal(err)
			}
			if rev, err := d.storage("b2").LoadBefore(t.Context(), spoilt, raidstorage.MaxTID); err != nil || rev.Serial != d.tids[1] {
				t.Errorf("object %v is %v (%v) on b2", spoilt, rev.Serial, err)
			}
			d.wantInSync("b1", "b2")
			if again := d.repair(); again.Findings != 0 {
				t.Errorf("afterwards: %v", again.Listed)
			}
		})
	}
	t.Run("pointer to the previous record", func(t *testing.T) {
		t.Parallel()
		d := newDisks(t, 2)
		d.fill()
		d.header(1, storagetest.Pickled("the second revision", 3), 22)
		hurt := d.all(1)
		if report := d.repair(); report.Repaired != 0 {
			t.Errorf("the report is %+v", report)
		}
		d.wantAsBefore(1)
		for path, b := range d.all(1) {
			if !bytes.Equal(b, hurt[path]) {
				t.Errorf("%s was changed", path)
			}
		}
	})
}

// spoilIndex commits many objects twice and closes the mirror. It then makes the index file of disk
// i point an object at its older revision or at another object, and reopens the mirror. Open
// detects this for most objects, so spoilIndex picks one for which it does not.
func (d *disks) spoilIndex(i int, other raidstorage.OID) raidstorage.OID {
	d.t.Helper()
	const objects = 3000
	ctx := d.t.Context()
	m := mirrorfixture.Open(d.t, d.cfg)
	serial := raidstorage.TID(0)
	for range 2 {
		serial = storagetest.Transact(d.t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) (err error) {
			for oid := range raidstorage.OID(objects) {
				err = errors.Join(err, txn.Store(ctx, oid, serial, []byte(storagetest.Pickled("x"))))
			}
			return err
		})
		d.tids = append(d.tids, serial)
	}
	for k := range 2000 { // Open checks these objects instead
		if _, err := mirrorfixture.Commit(m, objects+raidstorage.OID(k%7), storagetest.Pickled("y")); err != nil {
			d.t.Fatal(err)
		}
	}
	m.Close()
	for k := range d.dirs {
		d.good = append(d.good, d.all(k))
	}
	b := d.good[i][d.file(i)]
	index, err := os.ReadFile(d.file(i) + ".index")
	if err != nil {
		d.t.Fatal(err)
	}
	index, _, _ = bytes.Cut(index, []byte("sum:"))                // Python writes no checksum
	at := func(oid raidstorage.OID, tid raidstorage.TID) []byte { // encoded as in the index file
		o, n := oid.Bytes(), tid.Bytes()
		var pos [8]byte
		binary.BigEndian.PutUint64(pos[:], uint64(bytes.Index(b, append(o[:], n[:]...))))
		return pos[2:]
	}
	for oid := raidstorage.OID(100); oid < objects; oid += 97 {
		wrong := at(oid, d.tids[0])
		if other != 0 {
			wrong = at(oid+other, d.tids[1])
		}
		if err := os.WriteFile(d.file(i)+".index", bytes.Replace(index, at(oid, d.tids[1]), wrong, 1), 0o600); err != nil {
			d.t.Fatal(err)
		}
		s, err := filestorage.Open(ctx, d.file(i), filestorage.Options{ReadOnly: true})
		if err != nil {
			d.t.Fatal(err)
		}
		rev, err := s.LoadBefore(ctx, oid, raidstorage.MaxTID)
		s.Close()
		if err != nil || rev.Serial != d.tids[1] {
			d.m = mirrorfixture.Open(d.t, d.cfg)
			return oid
		}
	}
	d.t.Fatal("Open finds all of them out")
	return 0
}

// A repair based on a majority or on proof restores the disks byte for byte.
func TestRepair(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		corruption
		members int
		repairs int64
		of      []string
	}{
		{corruption{"a bit of an old revision", func(d *disks) { d.corruptFile(1, "first revision", 3, "#") }}, 3, 1, []string{"b2"}},
		{corruption{"a bit of a current revision", func(d *disks) { d.corruptFile(0, "another object", 3, "#") }}, 3, 1, []string{"b1"}},
		{corruption{"many bytes", func(d *disks) { d.corruptFile(2, "a third object, of", 0, strings.Repeat("\x00", 40)) }}, 3, 1, []string{"b3"}},
		{corruption{"two members at different places", func(d *disks) {
			d.corruptFile(0, "another object", 3, "#")
			d.corruptFile(2, "second revision", 3, "#")
		}}, 3, 2, []string{"b1", "b3"}},
		{corruption{"two members, two records of one object", func(d *disks) {
			d.corruptFile(0, "first revision", 3, "#")
			d.corruptFile(1, "second revision", 3, "#")
		}}, 3, 2, []string{"b1", "b2"}},
		{corruption{"a blob", func(d *disks) { d.rewriteBlob(1, "what the blob hXlds") }}, 3, 1, []string{"b2"}},
		{corruption{"a blob that is shorter", func(d *disks) { d.rewriteBlob(0, "what") }}, 3, 1, []string{"b1"}},
		{corruption{"a record and its blob", func(d *disks) {
			d.corruptFile(1, blobRecord, 3, "#")
			d.rewriteBlob(1, "what the blob hXlds")
		}}, 3, 2, []string{"b2", "b2"}},
		{corruption{"a record of one, and its blob of another", func(d *disks) {
			d.corruptFile(1, blobRecord, 3, "#")
			os.Remove(d.blob(2))
		}}, 3, 2, []string{"b2", "b3"}},
		{corruption{"an empty blob", func(d *disks) { d.rewriteBlob(0, "") }}, 3, 1, []string{"b1"}},
		{corruption{"a blob that is gone", func(d *disks) { os.Remove(d.blob(2)) }}, 3, 1, []string{"b3"}},
		{corruption{"a pickle that is none, of two members", func(d *disks) {
			d.corruptFile(1, "\x80\x03}X\x04\x00\x00\x00data}X\x04\x00\x00\x00textX\x0e\x00\x00\x00another", 2, "\xff")
		}}, 2, 1, []string{"b2"}},
		{corruption{"the same in the first of two members", func(d *disks) { d.corruptFile(0, "textX\x12\x00\x00\x00the first revision", 4, "\xff") }}, 2, 1, []string{"b1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, c.members)
			m := d.fill()
			c.do(d)
			report := d.repair()
			if report.Repaired != c.repairs || report.Findings != c.repairs || len(report.Degraded) > 0 || report.Kept != "" || len(report.Unread) > 0 {
				t.Fatalf("the report is %+v", report)
			}
			for i, f := range report.Listed {
				if f.Backend != c.of[i] && !slices.Contains(c.of, f.Backend) || !f.Repaired || !f.Wrong || !strings.Contains(f.String(), "(repaired)") || !strings.Contains(f.Detail, "SHA-256") {
					t.Errorf("finding: %v", f)
				}
			}
			d.wantAsBefore()
			d.wantInSync([]string{"b1", "b2", "b3"}[:c.members]...)
			for _, b := range m.Status().Backends {
				if want := slices.Contains(c.of, b.Name); (b.Counters.Repairs > 0) != want || slices.ContainsFunc(b.History, func(e raidstorage.Event) bool {
					return e.Kind == raidstorage.EventRepair && strings.Contains(e.Reason, "SHA-256")
				}) != want {
					t.Errorf("%s: %+v, %v", b.Name, b.Counters, b.History)
				}
			}
			if _, err := mirrorfixture.Commit(m, 1, storagetest.Pickled("it goes on")); err != nil {
				t.Error(err)
			}
			if again := d.repair(); again.Findings != 0 {
				t.Errorf("afterwards: %v", again.Listed)
			}
			for i := range d.dirs {
				report, err := filestorage.Check(t.Context(), d.file(i), filestorage.InspectOptions{})
				if err != nil || report.Findings != 0 {
					t.Errorf("check of %s: %+v %v", mirrorfixture.Name(i), report, err)
				}
			}
		})
	}
}

// A header defines the identity of a record, so it is never overwritten. The damaged backend is
// degraded, and no byte changes on any replica, least of all on the intact ones.
func TestDamagedHeadersAreDegradedNotRepaired(t *testing.T) {
	t.Parallel()
	data := storagetest.Pickled("another object")
	for place, what := range map[int]string{5: "oid", 13: "tid", 29: "transaction", 33: "version", 40: "length"} {
		for _, members := range []int{2, 3} {
			t.Run(fmt.Sprint(what, " of ", members), func(t *testing.T) {
				t.Parallel()
				d := newDisks(t, members)
				d.fill()
				d.header(1, data, place)
				hurt := d.all(1)
				report := d.repair()
				if report.Repaired != 0 {
					t.Errorf("the report is %+v", report)
				}
				if what == "oid" && members == 2 {
					// Each backend has a record that the other lacks.
					if len(report.Degraded) > 0 || report.Kept == "" {
						t.Errorf("the report is %+v", report)
					}
				} else if !slices.Equal(report.Degraded, []string{"b2"}) {
					t.Errorf("the report is %+v", report)
				}
				d.wantAsBefore(1)
				for path, b := range d.all(1) {
					if !bytes.Equal(b, hurt[path]) {
						t.Errorf("%s was changed", path)
					}
				}
			})
		}
	}
}
