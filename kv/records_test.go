package kv_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These tests give a bucket the records of other writers, and damaged ones.

func text(s string) string { return string(btrees.AppendText(nil, s)) }

func ref(oid storage.OID) string { return string(btrees.AppendReference(nil, oid, btrees.TreeHint)) }

const mappingClass = "\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03"

func mappingOf(items string) string { return mappingClass + "}" + text("data") + "}(" + items + "us." }

// leaf returns a bucket whose keys all have the value 9.
func leaf(next storage.OID, keys ...string) string {
	n := btrees.Node{Link: next}
	for _, key := range keys {
		n.Entries = append(n.Entries, btrees.Entry{Key: key, OID: 9, Hint: btrees.MappingHint})
	}
	return string(btrees.AppendNode(nil, n))
}

// inner returns a node whose children are separated by "m".
func inner(left, right storage.OID) string {
	entries := []btrees.Entry{{OID: left, Hint: btrees.BucketHint}, {Key: "m", OID: right, Hint: btrees.BucketHint}}
	return string(btrees.AppendNode(nil, btrees.Node{Entries: entries, Link: left, Tree: true, Inner: true}))
}

type records = map[storage.OID]string

// soundRecords returns a bucket with the keys "a" and "m", in the leaves 2 and 3.
func soundRecords() records {
	root, value := mappingOf(text(bucketName)+ref(1)), mappingOf(text("value")+"C\x01v")
	return records{0: root, 1: inner(2, 3), 2: leaf(3, "a"), 3: leaf(0, "m"), 9: value}
}

func storageWith(t testing.TB, changed records) storage.Storage {
	s, all := newStorage(t), soundRecords()
	for oid, record := range changed {
		all[oid] = record
	}
	storagetest.Commit(t, s, all)
	return s
}

// useAll reads and writes everything in a bucket of soundRecords.
func useAll(b *kv.Bucket) error {
	kv.ShrinkNodes(b)
	_, scanErr := readAll(b)
	_, getErr := b.Get("m")
	err := errors.Join(scanErr, getErr, b.Put("a", nil), b.Delete("m"))
	for i := range 12 {
		err = errors.Join(err, b.Put(numbered(i), nil))
	}
	return errors.Join(err, b.Delete("a"))
}

func TestForeignOrDamagedRecordsCauseAnError(t *testing.T) {
	t.Parallel()
	update(t, storageWith(t, nil), useAll)
	const bucket = "\x80\x03cBTrees.OOBTree\nOOBucket\n.\x80\x03"
	for _, c := range []struct {
		want    string
		changed records
	}{
		{"not ZODB's root", records{0: `{"shopping":1}`}},
		{"not ZODB's root", records{0: strings.Replace(mappingOf(""), "persistent.mapping", "app", 1)}},
		{"something other than an OOBTree", records{0: mappingOf(text(bucketName) + "K\x01")}},
		{"something other than an OOBTree", records{0: mappingOf(text(bucketName) + "]C\x08\x00\x00\x00\x00\x00\x00\x00\x01aQ")}}, // weak
		{"not an OOBTree", records{1: mappingOf("")}},
		{"not an OOBTree", records{1: leaf(0, "a", "m")}},
		{"not an OOBTree", records{1: "\x80\x03cBTrees.IOBTree\nIOBTree\n.\x80\x03N."}},
		{"its pickle protocol is not 3", records{0: strings.ReplaceAll(mappingOf(""), "\x80\x03", "")}},
		{"cycle", records{1: inner(1, 1)}},
		{"chain", records{3: leaf(2, "m")}},
		{"chain", records{3: leaf(3, "m")}},
		{"chain", records{3: leaf(1, "m")}},
		{"chain", records{2: leaf(0, "a")}},
		{"bucket with keys", records{2: leaf(2)}},
		{"out of order", records{3: leaf(0, "n", "m")}},
		{"dangling", records{1: inner(2, 7)}},
		{"dangling", records{3: bucket + text("m") + ref(7) + "\x86\x85."}},
		{"dangling", records{9: mappingOf(text("value") + "C\x00" + text("blob") + ref(7))}},
		{"refers to the root", records{3: bucket + text("m") + ref(0) + "\x86\x85."}},
		{"malformed", records{3: bucket + "N."}},
		{"not a str", records{3: bucket + "K\x01" + ref(9) + "\x86\x85."}},
		{`"m" is not a persistent object`, records{3: bucket + text("m") + "K\x01\x86\x85."}},
		{"not a PersistentMapping with bytes", records{9: mappingOf(text("value") + text("str"))}},
		{"not a PersistentMapping with bytes", records{9: leaf(0, "a")}},
		{"not a Blob", records{9: mappingOf(text("value") + "C\x00" + text("blob") + "K\x01")}},
		{"contains itself", records{9: mappingOf(text("value") + "C\x00" + text("loop") + "]q\x01h\x01a")}},
	} {
		_, err := tryUpdate(t, storageWith(t, c.changed), useAll)
		if err == nil || !strings.Contains(err.Error(), c.want) || c.want == "dangling" && errors.Is(err, storage.ErrNotFound) {
			t.Errorf("%v: got %v, want %q", c.changed, err, c.want)
		}
	}
}

func TestSitesRootKeepsItsBytes(t *testing.T) {
	t.Parallel()
	items := "(" + text("Application") + ref(9) + text("loop") + "]q\x01h\x01au"
	for _, parts := range [][2]string{
		{mappingClass + "}" + text("data") + "}", items + "s."},
		{mappingClass + "}(" + text("first") + "}" + text("data") + "}", items + text("last") + "}u."},
		{"\x80\x03cPersistence.mapping\nPersistentMapping\n.\x80\x03}U\x0a_container}", items + "s."},
	} {
		s := storageWith(t, records{0: parts[0] + parts[1]})
		put(t, s, "a", "1")
		root, err := s.LoadBefore(t.Context(), 0, storage.MaxTID)
		testutil.Must(t, err)
		if got := string(root.Data); !strings.HasPrefix(got, parts[0]+text(bucketName)) || !strings.HasSuffix(got, "Qs"+parts[1]) {
			t.Errorf("%q has become %q", parts, got)
		}
		if got := contents(t, s); got["a"].Value != "1" {
			t.Errorf("the bucket has %v", got)
		}
	}
}

// FuzzBucket replaces one record of a bucket. Every operation must end, and must not panic.
func FuzzBucket(f *testing.F) {
	sound := soundRecords()
	sound[4] = "\x80\x03cpersistent.mapping\nPersistentMapping\nq\x00.\x80\x03}q\x01X\x04\x00\x00\x00dataq\x02}q\x03" +
		text("value") + "q\x04C\x01vq\x05ss" + text(bucketName) + "0" + text("a") + "0."
	targets := [...]storage.OID{0, 1, 2, 3, 9, 9}
	for i, seed := range [...]storage.OID{0, 1, 2, 3, 9, 4} {
		for record := range seeded.Changed(f, 15, []byte(sound[seed])) {
			f.Add(uint8(i), record)
		}
	}
	f.Fuzz(func(t *testing.T, target uint8, record []byte) {
		if len(record) == 0 {
			return
		}
		s := storageWith(t, records{targets[int(target)%len(targets)]: string(record)})
		if _, err := tryUpdate(t, s, useAll); err != nil {
			return
		}
		for transaction, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
			testutil.Must(t, err)
			_, _ = kv.Changes(t.Context(), s, bucketName, transaction)
		}
	})
}
