package zodb_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

func decoded(t *testing.T, state string) any {
	t.Helper()
	o, _, err := opening.Private[*zodb.Decoder]().Decode(new(zodb.Decoder), record(state), 1<<20)
	testutil.Must(t, err)
	return o.State
}

func message(text string) string {
	return "czope.i18nmessageid.message\nMessage\n(V" + text + "\nVplone\nNtR"
}

// reconstructed pickles an instance of m.C as Python 2 does.
func reconstructed(base, contents string) string {
	return "ccopy_reg\n_reconstructor\n(cm\nC\nc__builtin__\n" + base + "\n" + contents + "tR"
}

func set(members string) string { return "cbuiltins\nset\n(" + members + "l\x85R" }

// clique pickles 30 lists that each hold all of them, and then last.
func clique(last string) string {
	var create, all, fill string
	for i := range 30 {
		create, all = create+fmt.Sprintf("]p%d\n0", i), all+fmt.Sprintf("g%d\n", i)
	}
	for i := range 30 {
		fill += fmt.Sprintf("g%d\n(%s%se0", i, all, last)
	}
	return create + fill + "g0\n"
}

func TestLookupReachesEveryKindOfKey(t *testing.T) {
	toBucket := func(oid int) string { return strings.TrimSuffix(ref(oid), "Q") + "cBTrees.OOBTree\nOOBucket\n\x86Q" }
	records := []string{
		string(record("(V_tree\n" + ref(1) + "Vsub\n" + ref(4) + "Vsmall\n" + ref(5) + "Vslots\n" + ref(6) + "Vnumbered\n" + ref(8) +
			"Vkeys\n(NK\x01\x88K\x02F1.5\nK\x03K\x01K\x02\x86K\x04V\nK\x05cdatetime\ndate\nU\x04\x07\xe4\x02\x1d\x85RK\x06L99999999999999999999\nK\x07d" +
			"Vtags\n" + set("Va\n") + "Vold\n" + reconstructed("dict", "(U\x01aK\x08d") + "Vlabel\n" + message("x") +
			"Vloop\ncm\nC\n)\x81q\x00h\x00bVfar\n(Vn\nVother\n" + oid7 + "\x86lQd")),
		inner(ref(2) + message("Page") + ref(3)), bucket(message("File") + "K\x01"), bucket(message("Page") + "K\x02"),
		"cm\nTree\n.((" + toBucket(2) + "VPage\n" + toBucket(3) + "t" + toBucket(2) + "t.",
		"cm\nTree\n.((((Va\nK\x09tttt.", string(record("N}Va\nK\x01s\x86")), string(record("N")), "cm\nTree\n.((((K\x01K\x09tttt.",
	}
	withRecords(t, records, func(tx *storage.Tx) {
		for path, want := range map[string]string{
			"/Page": "2", "_tree/File": "1", "Link": "", "sub/Page": "2", "small/a": "9", "small/1": "", "slots/a": "1",
			"small/0/0/0/1": "9", "sub/0/1": `"Page"`, "numbered/0": "", "_tree/0": "",
			"keys/None": "1", "keys/true": "2", "keys/1.5": "3", `keys/{"@t":[1,2]}`: "4", `keys/""`: "5", "keys/2020-02-29": "6",
			"keys/99999999999999999999": "7", "keys/@d/2/0": "1.5", "tags/a": "true", "tags/b": "", "tags/@set/0": `"a"`, "old.a": "8",
			"label/@reduce/args/@t/1": `"plone"`, "loop/a": "", "_tree/@s/@children/0/@s/@kv/0/1": "1",
			"small": `{"@ref":["0000000000000005","m.Tree"]}`,
		} {
			value, found, err := zodb.Lookup(tx, 0, path)
			if got, _ := zodb.AppendJSON(nil, value); err != nil || found != (want != "") || found && string(got) != want {
				t.Errorf("%s: got %s, %t, %v; want %s", path, got, found, err, want)
			}
		}
		far, _, _ := zodb.Lookup(tx, 0, "far")
		_, loadErr := zodb.Load(tx, far.(zodb.Ref))
		if _, _, err := zodb.Lookup(tx, 0, "far/title"); err == nil || loadErr == nil {
			t.Errorf("an oid of another database was used: %v, %v", err, loadErr)
		}
		for oid, key := range map[storage.OID]string{1: "Page", 4: "Page", 5: "a"} {
			tree, err := zodb.OpenTreeAs(tx, oid, zodb.Class{Module: "BTrees.OOBTree", Name: "OOBTree"})
			testutil.Must(t, err)
			if value, _, err := tree.Get(key); value == nil {
				t.Errorf("tree %v lacks %s: %v", oid, key, err)
			}
			if _, _, err := tree.Get(int32(1)); err == nil {
				t.Errorf("tree %v takes a type that no key has", oid)
			}
		}
	})
}

func TestTextAndClassAreTheSameInBothPythons(t *testing.T) {
	for _, state := range []string{"Va\n", "U\x01a", "C\x01a", message("a"), "cm\nC\nVa\n\x85\x81", reconstructed("unicode", "Va\n")} {
		if text, ok := zodb.Text(decoded(t, state)); text != "a" || !ok {
			t.Errorf("%q has the text %q, %t", state, text, ok)
		}
	}
	for _, state := range []string{"cm\nC\n)\x81", "(im\nC\n", "cm\nC\nVa\n\x85R", reconstructed("object", "N")} {
		v := decoded(t, state).(*zodb.Instance)
		if _, isText := zodb.Text(v); isText || v.Class() != (zodb.Class{Module: "m", Name: "C"}) {
			t.Errorf("%q has the class %v; text: %t", state, v.Class(), isText)
		}
	}
	var none *zodb.Instance
	if _, isText := zodb.Text(none); isText || none.Attr("a") != nil || none.Class().Name != "" || (*zodb.Object)(nil).Attr("a") != nil {
		t.Error("nil has contents")
	}
}

func TestTimeAppliesTheZone(t *testing.T) {
	// Berlin's clocks showed 02:30 twice on 25 October 2020.
	at := func(month, zone string) string {
		return "cdatetime\ndatetime\n(C\x0a\x07\xe4" + month + "\x19\x02\x1e\x00\x00\x00\x00" + zone + "tR"
	}
	const berlin, zope = "cbuiltins\ngetattr\n(czoneinfo\nZoneInfo\nV_unpickle\ntR(VEurope/Berlin\nK\x01tR", "cDateTime.DateTime\nDateTime\n)\x81"
	for state, want := range map[string]string{
		at("\x0a", ""): "02:30", at("\x0a", "cpytz\n_UTC\n)R"): "02:30", at("\x0a", berlin): "00:30", at("\x8a", berlin): "01:30",
		at("\x0a", "cpytz\n_p\n(VEurope/Berlin\nI3600\nK\x00VCET\ntR"):                    "01:30",
		at("\x0a", "cdatetime\ntimezone\n(cdatetime\ntimedelta\n(I-1\nI82800\nK\x00tRtR"): "03:30",
		zope + "(I1603593000000000\n\x89VCET\ntb":                                         "02:30", zope + "(U\x02_tF1603593000\ndb": "02:30",
		at("\x0a", "cm\nZone\n)R"): "", at("\x0d", ""): "", zope: "", "N": "",
	} {
		if got, ok := zodb.Time(decoded(t, state)); ok != (want != "") || ok && got.Format(time.RFC3339) != "2020-10-25T"+want+":00Z" {
			t.Errorf("%q: got %v, %t; want %s", state, got, ok, want)
		}
	}
}

func TestOnlyAChangedValueDiffers(t *testing.T) {
	const ordered, zope = "ccollections\nOrderedDict\n", "cDateTime.DateTime\nDateTime\n)\x81"
	doubled := strings.Repeat("2\x86", 100)
	groups := [][]string{ // the forms of one value
		{"K\x01", "L1L\n"}, {"\x88"}, {"F1\n"}, {"Fnan\n"}, {"Va\n", "U\x01a"}, {"N"}, {"]"}, {")"}, {"}"},
		{set("Va\nVb\n"), "\x8f(Vb\nVa\n\x90", "c__builtin__\nset\n(U\x01bU\x01al\x85R"}, {set("Va\nVc\n")},
		{"(Va\nVb\nl"}, {"(Vb\nVa\nl"}, {"(]2l", "(]]l"},
		{"(Va\nNVb\n]d", "(Vb\n]U\x01aNd"}, {"(Va\n]Vb\nNd"},
		{ordered + ")R(Va\nNVb\nNu", ordered + "((Va\nNl(Vb\nNll\x85R"}, {ordered + ")R(Vb\nNVa\nNu"},
		{"cm\nC\n)\x81", "(im\nC\n}b", reconstructed("object", "N")}, {"cm\nD\n)\x81"},
		{"cm\nC\n)\x81Na", reconstructed("list", "]Na")},
		{oid7 + "Q", oid7 + "cm\nC\n\x86Q"}, {ref(1)},
		{zope + "(I1500000\n\x89VCET\ntb", zope + "(F1.5\n\x89U\x03CETtb"}, {zope + "(I1\n\x89VCET\ntb"},
		{clique("N")}, {clique(")")}, {"N" + doubled}, {")" + doubled},
	}
	for i, group := range groups {
		for j, others := range groups {
			for _, other := range others {
				c := opening.Private[*zodb.Decoder]().NewComparer()
				a, b := decoded(t, group[0]), decoded(t, other)
				asKeys := c.Match([]zodb.Pair{{Key: a}}, []zodb.Pair{{Key: "first"}, {Key: b}})[0] == 1
				if equal := c.Equal(a, b); equal != (i == j) || asKeys != equal || c.Err() != nil {
					t.Errorf("%.60q and %.60q: equal is %t, as keys %t: %v", group[0], other, equal, asKeys, c.Err())
				}
			}
		}
	}
}

func TestLoadLimitsOnlyMemoryAndGetAlsoAWalk(t *testing.T) {
	for _, c := range []struct {
		state     string
		get, load bool
	}{
		{clique("N"), true, true},
		{"N" + strings.Repeat("2\x86", 100), false, true},
		{"N" + strings.Repeat("\x85", 1000), false, true},
		{"L" + strings.Repeat("9", 4000) + "\n", false, true},
		{strings.Repeat("N0", 8<<20) + "N", false, false},
	} {
		withRecords(t, []string{string(record(c.state))}, func(tx *storage.Tx) {
			_, getErr := zodb.Get(tx, 0)
			if _, loadErr := zodb.Load(tx, zodb.Ref{}); (getErr == nil) != c.get || (loadErr == nil) != c.load {
				t.Errorf("%.20q: Get returns %v, and Load %v", c.state, getErr, loadErr)
			}
		})
	}
}
