package btrees

import (
	"bytes"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

// Pieces of pickles.
const (
	one      = "G\x3f\xf0\x00\x00\x00\x00\x00\x00" // 1.0
	nan      = "G\x7f\xf8\x00\x00\x00\x00\x00\x00"
	textA    = "X\x01\x00\x00\x00a"
	textB    = "X\x01\x00\x00\x00b"
	ref8     = "C\x08\x00\x00\x00\x00\x00\x00\x00\x08Q"
	ref9     = "C\x08\x00\x00\x00\x00\x00\x00\x00\x09Q"
	dict12   = "}(K\x01NK\x02\x88u"
	dict21   = "}(K\x02\x88K\x01Nu"
	thing    = "capp\nThing\n)\x81"
	newSet   = "cbuiltins\nset\n]("
	endOfSet = "e\x85R"
)

// bucketWith returns the record of an IOBucket with the given keys and values.
func bucketWith(items string) []byte {
	return []byte("\x80\x03cBTrees.IOBTree\nIOBucket\n.\x80\x03(" + items + "t\x85.")
}

// change is how two values differ.
type change uint8

const (
	unchanged change = iota
	reordered        // a change, except in Python 2
	changed
)

type pair struct {
	name, a, b string
	want       change
}

func pairs() []pair {
	return []pair{
		{"other memo numbers", "(]q\x01h\x01t", "(]q\x07h\x07t", unchanged},
		{"a text written once or twice", "(" + textA + "q\x01h\x01t", "(" + textA + textA + "t", unchanged},
		{"other encodings of a number", "}K\x01K\x02s", "}(\x8a\x01\x01I2\nu", unchanged},
		{"NaN", nan, nan, unchanged},
		{"an instance", thing + dict12 + "b", thing + dict12 + "b", unchanged},
		{"an old-style instance", "(capp\nOld\no" + dict12 + "b", "(capp\nOld\no" + dict12 + "b", unchanged},
		{"a set in another order", newSet + "K\x01" + textA + endOfSet, newSet + textA + "K\x01" + endOfSet, unchanged},
		{"a set of instances in another order", newSet + thing + "K\x01b" + thing + endOfSet, newSet + thing + thing + "K\x01b" + endOfSet, unchanged},
		{"a reference with its class", "}K\x01" + ref8 + "s", "}K\x01" + ref8[:10] + "capp\nThing\n\x86Qs", changed},
		{"a reference with another class", ref8[:10] + "capp\nThing\n\x86Q\x85", ref8[:10] + "capp\nOther\n\x86Q\x85", changed},
		{"a reference with the same class", ref8[:10] + "capp\nThing\n\x86Q", "(U" + ref8[1:10] + "capp\nThing\ntQ", unchanged},
		{"a dict in a tuple", dict12 + "\x85", dict21 + "\x85", reordered},
		{"a dict in a dict", "}N" + dict12 + "s", "}N" + dict21 + "s", reordered},
		{"a dict in another order", dict12, dict21, reordered},
		{"attributes in another order", thing + dict12 + "b", thing + dict21 + "b", reordered},
		{"a str and unicode", "}U\x01aNs", "}" + textA + "Ns", changed},
		{"a str that is not ASCII", "U\x02\xc3\xa9", "X\x02\x00\x00\x00\xc3\xa9", changed},
		{"a str and bytes", "U\x01a", "C\x01a", changed},
		{"1 and True", "K\x01", "\x88", changed},
		{"1 and 1.0", "K\x01", one, changed},
		{"1 and True as keys", "}K\x01Ns", "}\x88Ns", changed},
		{"0.0 and -0.0", "G\x00\x00\x00\x00\x00\x00\x00\x00", "G\x80\x00\x00\x00\x00\x00\x00\x00", changed},
		{"large numbers", "L18446744073709551616L\n", "L18446744073709551617L\n", changed},
		{"a list and a tuple", "]K\x01a", "K\x01\x85", changed},
		{"one list twice, and two lists", "(]q\x01h\x01t", "(]]t", changed},
		{"another list twice", "(]q\x01]h\x01t", "(]]q\x01h\x01t", changed},
		{"a dict with another entry", dict12, dict12 + "K\x03Ns", changed},
		{"a dict with exchanged values", dict12, "}(K\x02NK\x01\x88u", changed},
		{"a repeated key", "}(K\x01NK\x01\x88K\x02Nu", "}(K\x02NK\x01\x88K\x01Nu", changed},
		{"a key repeated as True", "}(K\x01N\x88K\x05u", "}(\x88K\x05K\x01Nu", changed},
		{"a key repeated in a tuple, as 1.0", "}(K\x01\x85N" + one + "\x85K\x05u", "}(" + one + "\x85K\x05K\x01\x85Nu", changed},
		{"a key repeated as unicode", "}(U\x01aN" + textA + "K\x05u", "}(" + textA + "K\x05U\x01aNu", changed},
		{"a repeated member", newSet + "K\x01K\x01K\x02" + endOfSet, newSet + "K\x02K\x02K\x01" + endOfSet, changed},
		{"a set and a frozenset", newSet + endOfSet, "cbuiltins\nfrozenset\n]\x85R", changed},
		{"another class named set", "capp\nset\n](K\x01K\x02e\x85R", "capp\nset\n](K\x02K\x01e\x85R", changed},
		{"an OrderedDict", "ccollections\nOrderedDict\n)R" + dict12[1:], "ccollections\nOrderedDict\n)R" + dict21[1:], changed},
		{"a dict as an argument", "capp\nMenu\n" + dict12 + "\x85R", "capp\nMenu\n" + dict21 + "\x85R", reordered},
		{"a dict as an attribute", thing + "}" + textB + dict12 + "sb", thing + "}" + textB + dict21 + "sb", reordered},
		{"another class", thing, "capp\nOther\n)\x81", changed},
		{"called or only allocated", thing, "capp\nThing\n)R", changed},
		{"state or an item", thing + "K\x01b", thing + "K\x01a", changed},
	}
}

func TestAValueIsUnchangedOnlyIfItHasTheSameStructure(t *testing.T) {
	t.Parallel()
	for _, p := range pairs() {
		for _, values := range [][2]string{{p.a, p.b}, {p.b, p.a}} {
			old, committed := bucketWith("K\x01"+values[0]), bucketWith("K\x01"+values[1])
			// A second change of the key conflicts only with a real change, and so does its deletion.
			for _, rival := range []string{"K\x01K\x63", ""} {
				old, committed := bucketWith("K\x00NK\x01"+values[0]), bucketWith("K\x00NK\x01"+values[1])
				rival := bucketWith("K\x00N" + rival)
				for _, sides := range [][2][]byte{{committed, rival}, {rival, committed}} {
					if _, err := Merge(old, sides[0], sides[1]); errtype.Is[Conflict](err) != (p.want != unchanged) {
						t.Errorf("%s: against %q: %v", p.name, rival, err)
					}
					if _, err := MergePython2(old, sides[0], sides[1]); errtype.Is[Conflict](err) != (p.want == changed) {
						t.Errorf("%s: in Python 2, against %q: %v", p.name, rival, err)
					}
				}
			}
			// Otherwise every difference is kept.
			updated, want := bucketWith("K\x01"+values[0]+"K\x02N"), bucketWith("K\x01"+values[1]+"K\x02N")
			if p.want == unchanged {
				want = updated
			}
			got, err := Merge(old, committed, updated)
			if err != nil || !bytes.Equal(got, rewritten(t, want)) {
				t.Errorf("%s: against an insertion: %q, %v", p.name, got, err)
			}
		}
	}
}

func TestNoChangeOfAKeyOrOfSharingIsLost(t *testing.T) {
	t.Parallel()
	const (
		list, same = "]q\x01", "h\x01"
		k1, k2, k3 = "K\x01", "K\x02", "K\x03"
		day        = "cdatetime\ndate\nC\x04\x07\xd0\x01\x01\x85R" // keys of unknown order
	)
	record := func(items string) []byte {
		return bytes.ReplaceAll(bucketWith(items), []byte("IOB"), []byte("OOB"))
	}
	const final, open = "final", "left to the client"
	for _, c := range []struct{ name, old, a, b, want string }{
		{"a key becomes True", k1 + "N", "\x88N", k1 + "N" + k2 + "N", "\x88N" + k2 + "N"},
		{"and its value changes", k1 + "N", "\x88N", k1 + k2, final},
		{"a key becomes unicode", "U\x01aN", textA + "N", "U\x01aNU\x01bN", textA + "NU\x01bN"},
		{"a key becomes a float", k1 + "N", one + "N", k1 + "N" + k2 + "N", final},
		{"both share an old list", k1 + list, k1 + list + k2 + same, k1 + list + k3 + same, k1 + list + k2 + same + k3 + same},
		{"one of its keys changes", k1 + list + k2 + same, k1 + list + k2 + "N", k1 + list + k2 + same + k3 + same, k1 + list + k2 + "N" + k3 + same},
		{"both drop a shared list", k1 + list + k2 + same, k1 + "N" + k2 + list, k1 + list + k2 + "N", k1 + "N" + k2 + "N"},
		{"one shares what the other modifies", k1 + list, k1 + list + k2 + same, k1 + "]Na", final},
		{"a list is copied", k1 + list + k2 + same, k1 + "]" + k2 + "]", k1 + list + k2 + same + k3 + "N", final},
		{"two lists become one", k1 + "]" + k2 + "]", k1 + list + k2 + same, k1 + "]" + k2 + "]" + k3 + "N", final},
		{"1 becomes True", day + k1, day + "\x88", day + k2, final},
		{"a dict in a tuple is reordered", day + dict12 + "\x85", day + dict21 + "\x85", day + dict12 + "\x85", final},
		{"1 becomes 2", day + k1, day + k2, day + k1, open},
		{"a tuple changes", day + thing + k1 + "\x86", day + thing + k2 + "\x86", day + "N", open},
	} {
		for _, sides := range [][2]string{{c.a, c.b}, {c.b, c.a}} {
			got, err := Merge(record(c.old), record(sides[0]), record(sides[1]))
			if c.want == final || c.want == open {
				if err == nil || IsFinal(err) != (c.want == final) {
					t.Errorf("%s: %q, %v; want a conflict that is %s", c.name, got, err, c.want)
				}
			} else if err != nil || !bytes.Equal(got, rewritten(t, record(c.want))) {
				t.Errorf("%s: %q, %v", c.name, got, err)
			}
		}
	}
}

func rewritten(t *testing.T, data []byte) []byte {
	t.Helper()
	r, err := read(data)
	if err != nil {
		t.Fatalf("%q: %v", data, err)
	}
	return write(r.protocol, r.meta, r.state)
}

func TestValuesThatAreNotUnderstoodAreNotMerged(t *testing.T) {
	t.Parallel()
	doubled := "}q\x00"
	for i := range 30 {
		doubled += fmt.Sprintf("h%c\x86q%c", i, i+1)
	}
	for value, want := range map[string]string{
		"}K\x01" + ref9 + "s":                   "cannot be compared reliably",
		ref9:                                    "cannot be compared reliably",
		"}q\x01K\x01h\x01s":                     "contains itself",
		thing + "q\x01}" + textA + "h\x01sb":    "contains itself",
		"(}q\x01h\x01K\x01Nst":                  "contains itself",
		"}(K\x01u":                              "key has no value",
		ref8 + "}b":                             "does not apply",
		"]K\x01Ns":                              "does not apply",
		"\x82\x01":                              "unsupported pickle opcode",
		doubled:                                 "too large",
		thing + strings.Repeat("(e", maxValues): "too many values",
		strings.Repeat("}N", 60) + "N" + strings.Repeat("s", 60): "too deeply nested",
	} {
		old := bucketWith("K\x01}K\x01" + ref8 + "s")
		if _, err := Merge(old, bucketWith("K\x01"+value), old); !IsFinal(err) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60q: %v, want %q as a final error", value, err, want)
		}
	}
}

func TestAClientIsNotAskedToMergeAChangeOfClass(t *testing.T) {
	t.Parallel()
	plain := bucketWith("K\x01N")
	for _, class := range []string{"app\nFolder", "BTrees.LOBTree\nLOBucket"} {
		other := bytes.Replace(plain, []byte("BTrees.IOBTree\nIOBucket"), []byte(class), 1)
		for _, records := range [][3][]byte{{plain, other, plain}, {other, plain, other}} {
			if _, err := Merge(records[0], records[1], records[2]); !IsFinal(err) {
				t.Errorf("%q: %v", records, err)
			}
		}
		if _, err := Merge(other, other, other); IsFinal(err) {
			t.Errorf("%q stays: %v", class, err)
		}
	}
}

func TestPython2NamesAreNotWrittenInProtocol3(t *testing.T) {
	t.Parallel()
	older := func(items string) []byte {
		return bytes.ReplaceAll(bucketWith(items), []byte("\x80\x03"), []byte("\x80\x02"))
	}
	old, committed := older("K\x01N"), older("K\x01NK\x02c__builtin__\nset\n]\x85R")
	if _, err := Merge(old, committed, older("K\x01NK\x03N")); err != nil {
		t.Errorf("one protocol: %v", err)
	}
	if got, err := Merge(old, committed, bucketWith("K\x01NK\x03N")); !IsFinal(err) {
		t.Errorf("two protocols: %q", got)
	}
}

// describe is a second, simple implementation of the comparison: unchanged values have equal
// descriptions. It leaves out how values share their parts.
func describe(v *value, python2 bool) string {
	join := func(items []*value, width int, sorted bool) string {
		var parts []string
		for chunk := range slices.Chunk(items, width) {
			part := ""
			for _, item := range chunk {
				part += describe(item, python2) + ","
			}
			parts = append(parts, part)
		}
		if sorted {
			slices.Sort(parts)
		}
		return "(" + strings.Join(parts, "") + ")"
	}
	oid, strong := v.oid()
	switch {
	case strong:
		return oid.String() + join(v.items[0].items[min(1, len(v.items[0].items)):], 1, false)
	case v.kind == kindInt:
		return v.number().String()
	case v.kind == kindDict:
		return "dict" + join(v.items, 2, python2)
	case v.members() != nil:
		return string(v.items[0].text) + join(v.members().items, 1, true)
	}
	return fmt.Sprintf("%d:%d:%d:%q", v.kind, v.op, v.int, v.text) + join(v.items, 1, false)
}

// checkComparison compares the pickles a and b in all ways that must agree. It returns false if one
// of them is invalid.
func checkComparison(t *testing.T, a, b []byte) (change, bool) {
	t.Helper()
	var values [3]*value
	records := [3][]byte{bucketWith(string(a)), bucketWith(string(b))}
	for i := range values {
		r, err := read(records[i])
		if i < 2 && (err != nil || r.state.size > 1<<16) {
			return changed, false
		} else if err != nil {
			t.Fatalf("%q cannot be read back: %v", a, err)
		}
		if values[i] = r.state; i == 0 {
			records[2] = write(r.protocol, r.meta, r.state)
		}
	}
	seed, result := maphash.MakeSeed(), changed
	for _, python2 := range []bool{true, false} {
		equal := func(i, j int) bool {
			c := comparison{rules: rules{seed, python2}}
			return c.equal(values[i], values[j])
		}
		if !equal(0, 2) {
			t.Errorf("%q changed when it was written as %q", a, records[2])
		}
		same := equal(0, 1)
		if equal(1, 0) != same {
			t.Errorf("the comparison of %q and %q is not symmetric", a, b)
		}
		if same && describe(values[0], python2) != describe(values[1], python2) {
			t.Errorf("%q and %q count as equal", a, b)
		}
		if same {
			result--
		}
	}
	return result, true
}

// randomPickle returns a value that depends only on shape, with the items of its containers in an
// order that depends on order.
func randomPickle(shape, order *rand.Rand, depth int) string {
	scalars := []string{"N", "K\x01", "K\x02", "\x88", one, nan, textA, textB, "U\x01a", "C\x01a", ref8, ref9, "]q\x01", "h\x01"}
	if depth == 0 || shape.IntN(4) == 0 {
		return scalars[shape.IntN(len(scalars))]
	}
	forms := []struct {
		head, tail string
		pairs      bool
	}{
		{"(", "t", false}, {"](", "e", false}, {newSet, endOfSet, false}, {thing + "(", "e", false},
		{"}(", "u", true}, {thing + "}(", "ub", true}, {thing + "(", "u", true}, {"capp\nMenu\n}(", "u\x85R", true},
	}
	form := forms[shape.IntN(len(forms))]
	items := make([]string, shape.IntN(4))
	for i := range items {
		if items[i] = randomPickle(shape, order, depth-1); form.pairs {
			items[i] = randomPickle(shape, order, 0) + items[i]
		}
	}
	if order.IntN(3) == 0 {
		order.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
	}
	return form.head + strings.Join(items, "") + form.tail
}

func TestRandomValuesAreEqualOnlyIfTheirDescriptionsAre(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_MERGES", 3000)
	seen := make(map[change]int)
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		variant := func(n uint64) []byte {
			return []byte(randomPickle(rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, n)), 3))
		}
		a, b := variant(1), variant(2)
		if c, valid := checkComparison(t, a, b); valid && !bytes.Equal(a, b) {
			seen[c]++
		}
		for mutated := range seeded.Changed(t, 3, b) {
			checkComparison(t, a, mutated)
		}
	}
	if len(seen) != 3 {
		t.Errorf("the cases prove little: %v", seen)
	}
}

func FuzzComparison(f *testing.F) {
	for _, p := range pairs() {
		f.Add([]byte(p.a), []byte(p.b))
	}
	f.Fuzz(func(t *testing.T, a, b []byte) { checkComparison(t, a, b) })
}
