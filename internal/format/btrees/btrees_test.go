package btrees_test

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// head returns the part of a record that precedes its state.
func head(class string) string { return "\x80\x03cBTrees." + class + "\nq\x00.\x80\x03" }

func TestMerges(t *testing.T) {
	t.Parallel()
	const (
		buckets = "IOBTree\nIOBucket"
		sets    = "IIBTree\nIISet"
		trees   = "IIBTree\nIIBTree"
		lengths = "Length\nLength"
		next    = "C\x08\x00\x00\x00\x00\x00\x00\x00\x09Q"
		other   = "C\x08\x00\x00\x00\x00\x00\x00\x00\x08Q"
	)
	for _, c := range []struct {
		name, class, old, committed, updated string
		merged                               string // the state, or the end of the error
	}{
		{"both inserted", sets, "K\x05\x85\x85.", "K\x05K\x06\x86\x85.", "K\x05K\x07\x86\x85.", "K\x05K\x06K\x07\x87\x85."},
		{"a length", lengths, "K\x05.", "K\x06.", "K\x02.", "J\x03\x00\x00\x00."},
		{"a length beyond 32 bits", lengths, "K\x00.", "J\xff\xff\xff\x7f.", "K\x01.", "I2147483648\n."},
		{"a length beyond 64 bits", lengths, "K\x00.", "\x8a\x08\xff\xff\xff\xff\xff\xff\xff\x7f.", "K\x01.", "L9223372036854775808L\n."},
		{"a neighbour stays", sets, "K\x05\x85" + next + "\x86.", "K\x05K\x06\x86" + next + "\x86.", "K\x04K\x05\x86" + next + "\x86.",
			"K\x04K\x05K\x06\x87C\x08\x00\x00\x00\x00\x00\x00\x00\x09q\x01Q\x86."},
		{"another neighbour", sets, "K\x05\x85" + next + "\x86.", "K\x05K\x06\x86" + other + "\x86.", "K\x05\x85" + next + "\x86.", "(BTrees reason 0)"},
		{"a tree was empty", trees, "N.", "K\x01K\x01\x86\x85\x85\x85.", "K\x02K\x01\x86\x85\x85\x85.", "(K\x01K\x01K\x02K\x01t\x85\x85\x85."},
		{"a tree was emptied", trees, "K\x01K\x01\x86\x85\x85\x85.", "N.", "K\x02K\x01\x86\x85\x85\x85.", "(BTrees reason 12)"},
		{"a tree has grown", trees, "N.", next + "\x85" + next + "\x86.", "N.", "(BTrees reason 11)"},
		{"one list twice", buckets, "K\x01N\x86\x85.", "(K\x01NK\x02]q\x01(K\x07eK\x03h\x01t\x85.", "K\x01N\x86\x85.",
			"(K\x01NK\x02]q\x01(K\x07eK\x03h\x01t\x85."},
		{"an instance", buckets, "K\x01N\x86\x85.", "(K\x01NK\x02cdatetime\ndate\nC\x04\x07\xd0\x01\x01\x85Rt\x85.", "K\x01N\x86\x85.",
			"(K\x01NK\x02cdatetime\ndate\nq\x01C\x04\x07\xd0\x01\x01q\x02\x85Rq\x03t\x85."},
		{"an object was exchanged", buckets, "K\x01" + next + "\x86\x85.", "K\x01" + other + "\x86\x85.", "K\x01" + next + "\x86\x85.", "cannot be compared reliably"},
		{"a text is no number", sets, "K\x05\x85\x85.", "K\x05K\x06\x86\x85.", "K\x05X\x01\x00\x00\x00a\x86\x85.", "type does not match the bucket"},
		{"a list in itself", buckets, "K\x01N\x86\x85.", "(K\x01NK\x02]q\x01(h\x01et\x85.", "K\x01N\x86\x85.", "contains itself"},
		{"keys out of order", sets, "K\x05K\x04\x86\x85.", "K\x05K\x04\x86\x85.", "K\x05K\x04\x86\x85.", "out of order"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			got, err := btrees.Merge([]byte(head(c.class)+c.old), []byte(head(c.class)+c.committed), []byte(head(c.class)+c.updated))
			if err != nil {
				if !strings.HasSuffix(err.Error(), c.merged) {
					t.Errorf("error %q", err)
				}
				return
			}
			if want := head(c.class) + c.merged; string(got) != want {
				t.Errorf("got  %q\nwant %q", got, want)
			}
		})
	}
}

func TestOtherClassesAreLeftAlone(t *testing.T) {
	t.Parallel()
	for _, class := range []string{
		"app.model\nThing", "BTrees.XXBTree\nXXBTree", "BTrees.IOBTree\nIIBTree", "BTrees.IOBTree\nIOBTreeItems",
		"BTrees.Length\nlength", "my.BTrees.IOBTree\nIOBTree", "BTrees. OBTree\n OBTree", "BTrees.O BTree\nO BTree",
	} {
		record := []byte("\x80\x03c" + class + "\n.\x80\x03N.")
		if got, err := btrees.Merge(record, record, record); err == nil || !strings.Contains(err.Error(), "not of a BTrees class") {
			t.Errorf("%q: %q %v", class, got, err)
		}
	}
	set, tree := []byte(head("IIBTree\nIISet")+"K\x01\x85\x85."), []byte(head("IIBTree\nIITreeSet")+"K\x01\x85\x85\x85\x85.")
	if _, err := btrees.Merge(set, set, tree); err == nil || !strings.Contains(err.Error(), "has changed") {
		t.Errorf("a set became a tree: %v", err)
	}
}

// golden returns the cases that testdata/merge.py generated.
func golden(t testing.TB) (all [][3][]byte) {
	t.Helper()
	content, err := os.ReadFile("testdata/cases.txt")
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(bytes.NewReader(content))
	for lines.Scan() {
		var c [3][]byte
		for i, field := range strings.Fields(lines.Text()) {
			if c[i], err = hex.DecodeString(field); err != nil {
				t.Fatal(err)
			}
		}
		all = append(all, c)
	}
	return all
}

// FuzzMerge checks that a merge of arbitrary records terminates, and that merging its result with
// itself changes nothing.
func FuzzMerge(f *testing.F) {
	for _, c := range golden(f) {
		f.Add(c[0], c[1], c[2])
		for changed := range seeded.Changed(f, 20, c[1]) {
			f.Add(c[0], changed, c[2])
		}
	}
	f.Fuzz(func(t *testing.T, old, committed, updated []byte) {
		merged, err := btrees.Merge(old, committed, updated)
		if err != nil {
			return
		}
		again, err := btrees.Merge(merged, merged, merged)
		if _, conflict := errors.AsType[btrees.Conflict](err); err != nil && !conflict || err == nil && !bytes.Equal(again, merged) {
			t.Errorf("%q\nmerged with itself is\n%q %v", merged, again, err)
		}
	})
}
