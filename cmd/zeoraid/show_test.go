package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// opcodes is a value that is pickled already.
type opcodes string

// container pickles a dict ("d"), a list ("l") or a tuple ("t") of values.
func container(kind string, values ...any) opcodes {
	out := []byte("(")
	for _, value := range values {
		switch v := value.(type) {
		case string:
			out = append(binary.LittleEndian.AppendUint32(append(out, 'X'), uint32(len(v))), v...)
		case int:
			out = fmt.Appendf(out, "I%d\n", v)
		case storage.OID:
			out = append(binary.BigEndian.AppendUint64(append(out, 'C', 8), uint64(v)), 'Q')
		case opcodes:
			out = append(out, v...)
		}
	}
	return opcodes(out) + opcodes(kind)
}

func stateRecord(class string, state opcodes) string {
	return "\x80\x03c" + class + "\n.\x80\x03" + string(state) + "."
}

func pageRecord(attributes ...any) string {
	return stateRecord("app\nPage", container("d", attributes...))
}

// shownSite creates a database whose folder is a tree. At minute 1 that splits, and a page is edited.
func shownSite(t *testing.T) (string, *filestorage.Storage) {
	type oid = storage.OID
	file := t.TempDir() + "/Data.fs"
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{})
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	const tree, bucket = "BTrees.OOBTree\nOOBTree", "BTrees.OOBTree\nOOBucket"
	tuple := func(values ...any) opcodes { return container("t", values...) }
	cyclic := opcodes("]q\x09h\x09acshop.old.marker\nISale\na")
	foreign := container("l", "n", tuple("other", opcodes("C\x08\x00\x00\x00\x00\x00\x00\x00\x03"))) + "Q"
	commitRecords(t, s, 0, "admin", "create", map[oid]string{
		0: stateRecord("persistent.mapping\nPersistentMapping", container("d", "data", container("d", "Application", oid(1)))),
		1: pageRecord("_tree", oid(2), "more", container("d", "a.b", oid(3), "/x", tuple(7, 8), 5, "five"), "marks", cyclic, "far", foreign),
		2: stateRecord(tree, tuple(tuple(tuple(tuple("page", oid(3), "visits", 1))))),
		3: pageRecord("title", "Old", "text", oid(4), "draft", opcodes("N")),
		4: pageRecord("value", "first"),
	})
	commitRecords(t, s, 1, "editor", "edit", map[oid]string{
		2: stateRecord(tree, tuple(tuple(oid(6), "visits", oid(7)), oid(6))),
		3: pageRecord("title", "New", "text", oid(5)),
		5: pageRecord("value", "second"),
		6: stateRecord(bucket, tuple(tuple("page", oid(3)), oid(7))),
		7: stateRecord(bucket, tuple(tuple("visits", 1))),
	})
	commitRecords(t, s, 2, "guest", "\x1b[2J\u009b", map[oid]string{
		3: pageRecord("title", "New", "text", oid(5), "\u202e", "\x1b\u009b"),
		7: stateRecord(bucket, tuple(tuple("visits", 2))),
	})
	_, err = storage.Update(t.Context(), s, storage.Meta{TID: minuteTID(3)}, func(txn storage.Txn) error {
		return txn.Delete(t.Context(), 4, minuteTID(0))
	})
	testutil.Must(t, err)
	return file, s
}

// checkShow runs a command line in which T0 to T9 are tids. Each wanted text must be in a line of its own, and
// there must be no other lines. The texts have no quotes, no times, and no leading zeros in oids.
func checkShow(t *testing.T, status int, line string, want ...string) {
	t.Helper()
	var expand, shorten []string
	for minute := range 10 {
		name, tid := fmt.Sprint("T", minute), minuteTID(minute).String()
		expand, shorten = append(expand, " "+name, " "+tid), append(shorten, tid, name)
	}
	got, out, errs := runCommand(t, strings.Fields(strings.NewReplacer(expand...).Replace("show "+line))...)
	text := regexp.MustCompile(`"time":"[^"]*",|0{15}|"`).ReplaceAllString(strings.NewReplacer(shorten...).Replace(out+errs), "")
	if got != status || strings.Count(text, "\n") != len(want) {
		t.Errorf("%s: status %d, want %d and %d lines:\n%s", line, got, status, len(want), text)
	}
	for _, part := range want {
		if !strings.Contains(text, part) {
			t.Errorf("%s lacks %s:\n%s", line, part, text)
		}
	}
	for l := range strings.Lines(out) {
		if !json.Valid([]byte(l)) {
			t.Errorf("%s prints invalid JSON: %s", line, l)
		}
	}
}

// checkShownSite runs each form of the command on a copy of shownSite.
func checkShownSite(t *testing.T, source string) {
	for line, want := range map[string][]string{
		"":                             {"{oid:0,tid:T0,@cls:[persistent.mapping,PersistentMapping],@s:{data:{Application:"},
		"0x3 -before T1":               {"{oid:3,tid:T0,@cls:[app,Page],@s:{title:Old,"},
		"/page/title":                  {"{oid:3,tid:T2,value:New}"},
		"Application/more.a.b/title":   {"value:New"},
		"0000000000000001/more/%2Fx/1": {"value:8"},
		"/more/5":                      {"value:five"},
		"/_tree":                       {"@children", "[[page,", "[[visits,2]]"},
		"/page/title -history":         {"tid:T1,user:editor,description:edit,old:Old,new:New}\n{", "user:admin,description:create,new:Old}"},
		"/page/text/value -history":    {"edit,old:first,new:second", "create,new:first"},
		"0x4/value -history":           {"tid:T3,user:,description:,old:first}", "create,new:first"},
		"/visits -history":             {"old:1,new:2", "create,new:1"},
		"/page -history -before T2":    {"[{key:title,old:Old,new:New},{key:text,old:{@ref:4},new:{@ref:5}},{key:draft,old:null}]", "created:true"},
		"-changes T2":                  {`\u001b[2J\u009b,@cls:[app,Page],changes:[{key:\u202e,new:\u001b\u009b}]`, "[{key:visits,old:1,new:2}]"},
		"-changes T3":                  {"deleted:true,changes:[{key:value,old:first}]"},
		"-all":                         {"oid:0", "oid:1", "oid:2", "title:New", "oid:5", "oid:6", "oid:7"},
		"-all -before T1":              {"oid:0", "oid:1", "oid:2,tid:T0", "title:Old", "value:first"},
		"-all -mentions shop.old":      {"{oid:1,tid:T0,mentions:[shop.old.marker.ISale],"},
		"-mentions shop.ol":            {"no object mentions shop.ol"},
	} {
		checkShow(t, exitClean, source+" "+line, want...)
	}
}

func TestShowPrintsObjectsAndChanges(t *testing.T) {
	t.Parallel()
	file, _ := shownSite(t)
	checkShownSite(t, file)
}

func TestShowNamesWhatIsWrongWithARequest(t *testing.T) {
	t.Parallel()
	file, _ := shownSite(t)
	for line, want := range map[string]string{
		"/page/titel":        `"titel" was not found in object 0000000000000003 (app.Page)`,
		"/page.title":        `"page.title" was not found`,
		"/far/title":         `in the database "other"`,
		"0x4":                "was not found at transaction",
		"3":                  "an oid needs the prefix 0x",
		"/more/x":            "in a value within object",
		"-storage x":         "only to a ZEO server",
		"0xg":                "expected an oid",
		"/page -all":         "exclude each other",
		"-follow -before 1h": "exclude each other",
		"-after 1h":          "requires -follow",
		"-changes /page":     "use -history",
		"-mentions shop.*":   "dotted name",
	} {
		runExpecting(t, exitUnknown, want, strings.Fields("show "+file+" "+line)...)
	}
	runExpecting(t, exitUnknown, "no transaction", "show", file, "-changes", (minuteTID(1) + 1).String())
}

func TestShowBlamesNoUserForPackedChanges(t *testing.T) {
	t.Parallel()
	file, s := shownSite(t)
	testutil.Must(t, s.Pack(t.Context(), storage.PackOptions{Through: minuteTID(2)}))
	for _, path := range []string{"/page", "/page/title", "/visits"} {
		checkShow(t, exitClean, file+" -history "+path, "warning: the changes up to T2")
	}
	checkShow(t, exitUnknown, file+" -changes T2", "has been packed", "hint:")
	checkShow(t, exitUnknown, file+" -all -before T2", "was packed", "hint:")
	checkShow(t, exitUnknown, file+" -follow -after T0", "a pack may have removed changes", "use an archive")
}

func TestBadRecordFailsOnlyItsLineInShow(t *testing.T) {
	t.Parallel()
	file, s := shownSite(t)
	commitRecords(t, s, 4, "", "", map[storage.OID]string{
		3: ".esecret",
		5: stateRecord("app\nPage", "N"+opcodes(strings.Repeat("\x85", 20_000))),
		7: stateRecord("BTrees.OOBTree\nOOBucket", container("t", container("t", "visits", 3), storage.OID(6))),
	})
	const encrypted, deep = "{oid:3,tid:T4,error:", "{oid:5,tid:T4,error:"
	checkShow(t, exitFindings, file+" -all", "oid:0", "oid:1", "oid:2", encrypted, deep, "oid:6", "visits,3", "2 records are unreadable")
	checkShow(t, exitFindings, file+" -mentions shop", "oid:1", encrypted, "1 record is")
	checkShow(t, exitFindings, file+" -changes T4", "oid:3", "oid:5", "old:2,new:3", "2 records")
	checkShow(t, exitFindings, file+" /page/title", encrypted, "1 record is")
	checkShow(t, exitFindings, file+" /page/title -history", "tid:T4,user:,description:,error:", "old:Old,new:New", "new:Old", "1 record is")
	checkShow(t, exitFindings, file+" /_tree", "oid:2", "oid:6", "oid:7", "form a cycle", "1 record is")
}

func TestShowReportsProgressOnlyOnATerminal(t *testing.T) {
	t.Parallel()
	file, _ := shownSite(t)
	for terminal, want := range map[bool]string{true: `^\r\x1b\[Kread 7 records \(\d+%\)\r\x1b\[K$`, false: "^$"} {
		var out, errs strings.Builder
		now := time.Now()
		e := env{stdout: &out, stderr: &errs, terminal: terminal, now: func() time.Time {
			now = now.Add(time.Minute)
			return now
		}}
		if e.show(t.Context(), []string{file, "-all"}); !regexp.MustCompile(want).MatchString(errs.String()) {
			t.Errorf("terminal %v: %q", terminal, errs.String())
		}
	}
}

func TestShowHistoryFollowsThePathAcrossReplacementsAndGaps(t *testing.T) {
	t.Parallel()
	type oid = storage.OID
	file, s := shownSite(t)
	commitRecords(t, s, 4, "", "", map[oid]string{8: pageRecord("value", "other")})
	commitRecords(t, s, 5, "swapper", "", map[oid]string{3: pageRecord("text", oid(8))})
	commitRecords(t, s, 6, "", "", map[oid]string{3: pageRecord("text", oid(8), "title", "Again")})
	checkShow(t, exitClean, file+" /page/text/value -history", "user:swapper,description:,old:second,new:other", "old:first", "new:first")
	checkShow(t, exitClean, file+" /page/title -history", ":,new:Again}", "swapper,description:,old:New}", "old:Old", "new:Old")
	_, err := storage.Update(t.Context(), s, storage.Meta{TID: minuteTID(7)}, func(txn storage.Txn) error {
		return storage.Undo(t.Context(), txn, minuteTID(3))
	})
	testutil.Must(t, err)
	for _, path := range []string{"0x4", "0x4/value"} {
		checkShow(t, exitClean, file+" -history "+path, "tid:T7", "tid:T3", "tid:T0")
	}
}

func TestShowSearchesATreeOfIntegers(t *testing.T) {
	t.Parallel()
	type oid = storage.OID
	file, s := shownSite(t)
	bucket := func(items ...any) string {
		return stateRecord("BTrees.IOBTree\nIOBucket", container("t", container("t", items...)))
	}
	commitRecords(t, s, 4, "", "", map[oid]string{
		8:  stateRecord("BTrees.IOBTree\nIOBTree", container("t", container("t", oid(9), 50, oid(10)), oid(9))),
		9:  "damaged",
		10: bucket(50, "a"),
	})
	commitRecords(t, s, 5, "", "", map[oid]string{10: bucket(50, "a", 60, "b")})
	checkShow(t, exitClean, file+" 0x8/60 -history", "tid:T5,user:,description:,new:b")
	checkShow(t, exitUnknown, file+" 0x8/99", "was not found", "hint:")
	checkShow(t, exitUnknown, file+" 0x8/x", "was not found", "hint:")
	checkShow(t, exitFindings, file+" 0x8/1", "{oid:9,tid:T4,error:", "1 record is")
}
