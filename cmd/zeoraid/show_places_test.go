package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestShowHistoryContinuesThroughEmptyingAndDeletion(t *testing.T) {
	t.Parallel()
	type records = map[storage.OID]string
	file, s := shownSite(t)
	tags := func(members ...any) opcodes { return "cbuiltins\nset\n" + container("l", members...) + "\x85R" }
	commitRecords(t, s, 4, "emptier", "", records{3: pageRecord("text", opcodes("N"), "tags", tags("a", "b"))})
	commitRecords(t, s, 5, "innocent", "", records{3: pageRecord("tags", tags("b", "a"), "text", opcodes("N"))})
	commitRecords(t, s, 6, "writer", "", records{3: pageRecord("text", storage.OID(8), "tags", tags("a", "b")), 8: pageRecord("value", "third")})
	commitRecords(t, s, 7, "deleter", "", records{6: stateRecord("BTrees.OOBTree\nOOBucket", container("t", container("t", "other", 1)))})
	checkShow(t, exitClean, file+" /page/text/value -history", "deleter,description:,old:third}", "writer", "emptier,description:,old:second}", "editor", "admin")
	checkShow(t, exitClean, file+" /page/tags -history", "deleter", "emptier")
	checkShow(t, exitClean, file+" /page -history", "{oid:3,tid:T7,user:deleter,description:,old:{@ref:[3,app.Page]}}", "writer", "emptier", "guest", "editor", "admin")
	checkShow(t, exitClean, file+" -changes T5", "changes:[]")
	checkShow(t, exitUnknown, file+" /page/titel -history", "titel was not found", "hint:")
	checkShow(t, exitUnknown, file+" /marks/Editor -history", "Editor was not found", "add a position")
	testutil.Must(t, s.Pack(t.Context(), storage.PackOptions{Through: minuteTID(2)}))
	checkShow(t, exitUnknown, file+" /never -history", "no known history", "was not found", "hint:")
}

func TestShowAndUsageNameThePlaceOfAnObject(t *testing.T) {
	t.Parallel()
	type oid = storage.OID
	file, s := shownSite(t)
	dict := func(items ...any) opcodes { return container("d", items...) }
	site := opcodes(fmt.Sprintf("C\x08%scplone\nPloneSite\n\x86Q", oid(8).Bytes()))
	catalog := dict("indexes", dict("UID", dict("_index", dict("u1", -5))), "paths", dict(-5, "/Plone/news"))
	commitRecords(t, s, 4, "", "", map[oid]string{
		1:  pageRecord("ids", oid(13), "_tree", oid(2), "Plone", site, "newest", oid(9)),
		8:  pageRecord("portal_catalog", dict("_catalog", catalog), "news", oid(10)),
		5:  pageRecord("file", oid(14)),
		13: stateRecord("five.intid.intid\nIntIds", dict("object", oid(5))),
		14: pageRecord("data", strings.Repeat("x", 1000)),
	})
	commitRecords(t, s, 5, "", "", map[oid]string{
		3:  pageRecord("__parent__", oid(1), "id", "page", "a/b", oid(9), "text", oid(5), "large", strings.Repeat("x", 1<<20)),
		9:  pageRecord("__parent__", oid(3)),
		10: pageRecord("_plone.uuid", "u1"),
		11: pageRecord("_plone.uuid", "u1"),                // a saved version
		12: pageRecord("__parent__", oid(1), "id", "page"), // deleted
		15: pageRecord("__parent__", oid(15), "self", oid(15)),
	})
	const about = ",tid:T5,user:,description:,"
	checkShow(t, exitClean, file+" -changes T5", "3"+about+"path:/page,", "9"+about+"path:/page/a%2Fb,", "a"+about+"path:/Plone/news,",
		"b"+about+"@cls", "c"+about+"@cls", "f"+about+"@cls")

	commitRecords(t, s, 6, "", "", map[oid]string{3: pageRecord("__parent__", oid(1), "id", "page", "note", oid(9), "text", oid(5))})
	const place, blob = "Application/_tree/page/text/file", "0x03d0000000000000.blob"
	runExpecting(t, exitClean, place, "usage", file)
	runExpecting(t, exitClean, "Application/_tree/page/note", "usage", file, "-oid", "9")
	for _, name := range []string{"0x0e", "/var/blobs/" + strings.Repeat("0x00/", 7) + "0x0e/" + blob, "0x0e/" + blob, "cache/14/0." + blob[2:]} {
		runExpecting(t, exitClean, place, "usage", file, "-oid", name)
		checkShow(t, exitClean, file+" "+name, "{oid:e,")
	}
	for _, part := range []string{blob, "0x00/0x0e/" + blob} {
		runExpecting(t, exitUnknown, "the whole path", "show", file, part)
	}
}

func TestShowRecognizesTheFilesOfRepozo(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeText(t, dir+"/a.fsz", "\x1f\x8b\x08"+strings.Repeat("x", 100))
	checkShow(t, exitUnknown, dir+"/a.fsz", "backup of repozo, not a Data.fs", "gzip -dc "+dir+"/a.fsz > restored.fs")
	for name, start := range map[string]string{"a.deltafsz": "\x1f\x8b\x08", "a.deltafs": "\x03\xd0"} {
		writeText(t, dir+"/"+name, start+strings.Repeat("x", 100))
		checkShow(t, exitUnknown, dir+"/"+name, "backup of repozo, not a Data.fs", "use that: repozo -R -r "+dir+" -D DATE")
	}
	const date = "2026-03-31-10-42-07"
	for _, extension := range []string{".fsz", ".dat", ".index"} {
		writeText(t, dir+"/"+date+extension, "\x1f\x8b\x08"+strings.Repeat("x", 100))
		checkShow(t, exitUnknown, dir+"/"+date+extension, "backup of repozo", "repozo -R -r "+dir+" -D "+date)
	}
}

// Both gzip and repozo replace their output, which may be a database that was restored earlier and is now in use.
func TestHintsForTheFilesOfRepozoKeepExistingFiles(t *testing.T) {
	t.Chdir(t.TempDir())
	const dated = "2026-03-31-10-42-07.fsz"
	for _, name := range []string{"a.fsz", dated, "restored.fs", "restored-2.fs"} {
		writeText(t, name, "\x1f\x8b\x08"+strings.Repeat("x", 100))
	}
	checkShow(t, exitUnknown, "a.fsz", "backup of repozo", "> restored-3.fs")
	checkShow(t, exitUnknown, dated, "backup of repozo", "-o restored-3.fs")
}
