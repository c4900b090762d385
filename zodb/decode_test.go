package zodb_test

import (
	"bytes"
	"compress/zlib"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/zodb"
)

const oid7 = "C\x08\x00\x00\x00\x00\x00\x00\x00\x07"

func record(state string) []byte { return []byte("cm\nC\n." + state + ".") }

func compress(record []byte) []byte {
	out := bytes.NewBufferString(".z")
	w := zlib.NewWriter(out)
	w.Write(record)
	w.Close()
	return out.Bytes()
}

// states has the forms that the comparisons with Python do not cover.
var states = []struct{ pickle, json string }{
	{"}(U\x01aK\x01U\x01b]Nau", `{"a":1,"b":[null]}`},
	{"}V@type\nK\x01s", `{"@type":1}`},
	{"}V@t\nK\x01s", `{"@d":[["@t",1]]}`},
	{"}U\x01\xffU\x02\xc3\xa4s", `{"@d":[[{"@b":"/w=="},"ä"]]}`},
	{"Va\\ud800\n", `{"@b":"Ye2ggA=="}`},
	{"(Fnan\nFinf\nF-inf\nF-0\nl", `[{"@float":"nan"},{"@float":"inf"},{"@float":"-inf"},-0.0]`},
	{"]q\x00}Va\nh\x00sa", `[{"a":{"@cycle":2}}]`},
	{"(]2l", `[[],[]]`},
	{"(Nq\x05h\x05l", `[null,null]`},
	{"(Va\nK\x01d", `{"a":1}`},
	{oid7 + "Q", `{"@ref":"0000000000000007"}`},
	{"V0000000\xff\nQ", `{"@ref":"30303030303030ff"}`},
	{"P00000000\n", `{"@ref":"3030303030303030"}`},
	{oid7 + "Vm\nVC\n\x86\x86Q", `{"@ref":["0000000000000007","m.C"]}`},
	{"]" + oid7 + "aQ", `{"@ref":["w",{"@t":[{"@b":"AAAAAAAAAAc="}]}]}`},
	{"cDateTime.DateTime\nDateTime\n)\x81I1577930645500000\n\x89VCET\n\x87b", `{"@dt":"2020-01-02T02:04:05.500000+00:00","@tz":{"name":"CET"}}`},
	{"ccopy_reg\n_reconstructor\n(cDateTime.DateTime\nDateTime\nc__builtin__\nobject\nNtR(F1.25\nI01\nU\x03UTCtb", `{"@dt":"1970-01-01T00:00:01.250000+00:00","@tz":{"name":"UTC","naive":true}}`},
	{"cdatetime\ndate\nU\x04\x07\xe4\x02\x1d\x85R", `{"@date":"2020-02-29"}`},
	{"cdatetime\ndate\nC\x04\x07\xe4\x02\x1e\x85R", `{"@reduce":{"callable":{"@cls":["datetime","date"]},"args":{"@t":[{"@b":"B+QCHg=="}]}}}`},
	{oid7 + "Q)RK\x01b", `{"@reduce":{"callable":{"@ref":"0000000000000007"},"args":{"@t":[]},"state":1}}`},
}

func TestStatesHaveTheDocumentedJSON(t *testing.T) {
	var d zodb.Decoder
	var objects []*zodb.Object // all are decoded first, so that reused memory would show
	for _, s := range states {
		for _, data := range [][]byte{record(s.pickle), compress(record(s.pickle))} {
			o, err := d.Decode(data)
			if err != nil {
				t.Fatalf("%q: %v", s.pickle, err)
			}
			clear(data)
			objects = append(objects, o)
		}
	}
	for i, o := range objects {
		s := states[i/2]
		if got, err := json.Marshal(o); string(got) != `{"@cls":["m","C"],"@s":`+s.json+"}" {
			t.Errorf("%q: got %s, %v; want the state %s", s.pickle, got, err, s.json)
		}
	}
}

func TestBadRecordFailsOnlyItselfAndNamesTheCause(t *testing.T) {
	long := "V" + strings.Repeat("x", 10_000) + "\nq\x00"
	// Each list is shared while it is empty, and gets its items later.
	late := "]q\x00"
	for i := range 50 {
		late += fmt.Sprintf("g%d\n(]p%d\n2e0", i, i+1)
	}
	d := zodb.Decoder{Limits: zodb.Limits{Bytes: 100_000, Values: 10_000}}
	for _, c := range []struct {
		record []byte
		cause  string
	}{
		{nil, "empty"},
		{[]byte(".zxx"), "compressed record is damaged"},
		{[]byte(".esecret"), "encrypted"},
		{compress([]byte(".esecret")), "encrypted"},
		{compress(record("N"))[:15], "compressed record is damaged"},
		{compress(make([]byte, 1<<20)), "more than 100000 bytes"},
		{[]byte("N.N."), "name of a class"},
		{record("X\xff\xff\xff\xff"), "byte 6: truncated"},
		{record("\xff"), "unknown opcode"},
		{record("\x80\x06N"), "protocol 6"},
		{record("N(\x85"), "operand is missing"},
		{record("}(Nu"), "operand is missing"},
		{record("NNa"), "wrong type"},
		{record("Nr\xff\xff\xff\x7f"), "memo"},
		{record("Nq\x02h\x01"), "memo"},
		{record("X\x02\x00\x00\x00"), "truncated"},
		{record("(q\x00NNNN"), "operand is missing"},
		{record("h\x00"), "memo"},
		{record("NQ"), "persistent id"},
		{record("\x82\x01"), "extension code"},
		{record("Ix\n"), "invalid number"},
		{record("L" + strings.Repeat("9", 2500) + "\n"), "1 KiB"},
		{record("\x8b\x01\x04\x00\x00" + strings.Repeat("9", 1025)), "1 KiB"},
		{record("N" + strings.Repeat("\x85", 201)), "more than 200 deep"},
		{record(strings.Repeat("(", 20_000)), "more than 10000 values"},
		{record("N" + strings.Repeat("2\x86", 20)), "more than 10000 values"},
		{record("N" + strings.Repeat("q\x00h\x00\x86", 20)), "more than 10000 values"},
		{record(late), "more than 10000 values"},
		{record("(" + long + strings.Repeat("2", 10) + "t"), "expands to more than 100000 bytes"},
		{record(long + strings.Repeat("c_codecs\nencode\nh\x00Vlatin1\n\x86R0", 101)), "expands to more than 100000 bytes"},
	} {
		if _, err := d.Decode(c.record); err == nil || !strings.Contains(err.Error(), c.cause) {
			t.Errorf("%.50q: got %v, want %q", c.record, err, c.cause)
		}
		if _, err := d.Decode(compress(record("Nq\x00" + strings.Repeat("\x85", 200)))); err != nil {
			t.Errorf("after %.50q: %v", c.record, err)
		}
	}
}

func TestAttrFindsAttributesAndSlotsOfBothPythons(t *testing.T) {
	for state, want := range map[string]any{
		"}Va\nVx\ns":             "x",
		"}U\x01aU\x01xs":         zodb.Str("x"),
		"N}Va\nVx\ns\x86":        "x",
		"(Va\nVold\nVa\nVnew\nd": "new",
		"}C\x01aVx\ns":           nil,
		"K\x01":                  nil,
	} {
		o, err := zodb.Decode(record(state), zodb.Limits{})
		if err != nil {
			t.Fatal(err)
		}
		if got := o.Attr("a"); got != want {
			t.Errorf("%q: got %#v, want %#v", state, got, want)
		}
	}
}

func checkPrintable(t *testing.T, out []byte) {
	t.Helper()
	at := bytes.IndexFunc(out, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) })
	if at >= 0 || !utf8.Valid(out) || !json.Valid(out) {
		t.Fatalf("not printable JSON: %.200q", out[max(at, 0):])
	}
}

func TestJSONKeepsTextButCannotControlATerminal(t *testing.T) {
	runes := []rune{utf8.RuneError, utf8.MaxRune}
	for r := range rune(0x2100) {
		runes = append(runes, r)
		runes = append(runes, []rune("a word that is plain"[r%8:])...)
	}
	text := string(runes)
	class := zodb.Class{Module: text, Name: "\x9b"}
	out, _ := zodb.AppendJSON(nil, &zodb.List{Items: []any{
		text, class, zodb.Ref{Class: class}, zodb.Ref{Database: text},
		&zodb.Dict{Pairs: []zodb.Pair{{Key: text, Value: zodb.Str(text)}}},
	}})
	checkPrintable(t, out)
	var back []any
	if err := json.Unmarshal(out, &back); err != nil || back[0] != text {
		t.Errorf("the text has changed: %v", err)
	}
}

func TestJSONRefusesValuesThatNoRecordHas(t *testing.T) {
	endless := zodb.Tuple{nil}
	endless[0] = endless
	for i, v := range []any{endless, zodb.Tuple{struct{}{}}} {
		if out, err := zodb.AppendJSON([]byte("kept"), v); err == nil || string(out) != "kept" {
			t.Errorf("value %d: got %.50q, %v", i, out, err)
		}
	}
}

// FuzzDecode also checks that a pack follows the references that a reader sees.
func FuzzDecode(f *testing.F) {
	for _, s := range states {
		f.Add(record(s.pickle))
	}
	f.Add(compress(record("\x8f(K\x01\x90")))
	f.Add(record("(" + oid7 + "q\x00cm\nC\nq\x01\x86q\x02Qh\x00h\x02Qt"))
	f.Add(record("cdatetime\ntime\nC\x06\x01\x01\x01\x01\x01\x01cdatetime\ntimezone\ncdatetime\ntimedelta\nK\x00K\x3cK\x00\x87R\x85R\x86R"))
	f.Add(record("cuuid\nUUID\n)\x81}Vint\nK\x01sb"))
	f.Add([]byte("cBTrees.OOBTree\nOOBTree\n.((((NNtttt."))
	used := zodb.Decoder{Limits: zodb.Limits{Bytes: 1 << 20, Values: 10_000}}
	for range 100 { // until it interns strings
		used.Decode(record("N"))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		o, err := zodb.Decode(data, used.Limits)
		again, usedErr := used.Decode(data)
		if (err == nil) != (usedErr == nil) {
			t.Fatalf("a new decoder returns %v, and a used one %v", err, usedErr)
		}
		if err != nil {
			return
		}
		o.Attr("a")
		o.Entries()
		zodb.Text(o.State)
		zodb.Time(o.State)
		if c := opening.Private[*zodb.Decoder]().NewComparer(); !c.Equal(o.State, again.State) && c.Err() == nil {
			t.Error("the state differs from itself")
		}
		out, err := o.MarshalJSON()
		if err != nil {
			t.Fatal(err)
		}
		checkPrintable(t, out)
		if other, _ := again.MarshalJSON(); !bytes.Equal(out, other) {
			t.Fatalf("a new decoder reads %s, and a used one %s", out, other)
		}
		followed, err := new(pickleref.Scanner).References(nil, data)
		if err != nil {
			return
		}
		items, _ := o.State.(zodb.Tuple)
		for _, v := range append(items, o.State) {
			if ref, ok := v.(zodb.Ref); ok && !ref.Weak && ref.Database == "" && !slices.Contains(followed, ref.OID) {
				t.Errorf("a pack follows %v, but not %v", followed, ref.OID)
			}
		}
	})
}
