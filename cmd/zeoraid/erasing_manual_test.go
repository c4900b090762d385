//go:build long && linux

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// filesWith returns the files below root that hold text, also after decompression.
func filesWith(t *testing.T, root, text string) (found []string) {
	t.Helper()
	decoder, err := zstd.NewReader(nil)
	testutil.Must(t, err)
	defer decoder.Close()
	testutil.Must(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		var data []byte
		if err == nil && entry.Type().IsRegular() {
			data, err = os.ReadFile(path)
		}
		if err == nil && strings.HasSuffix(path, ".zst") {
			data, err = decoder.DecodeAll(data, nil)
		}
		if bytes.Contains(data, []byte(text)) {
			found = append(found, strings.TrimPrefix(path, root))
		}
		if errors.Is(err, fs.ErrNotExist) { // a temporary file of the running server
			return nil
		}
		return err
	}))
	return found
}

// withForeignReference adds a reference to another database to a result of exampleRecord.
func withForeignReference(record, database string, oid storage.OID) string {
	id := oid.Bytes()
	return fmt.Sprintf("%sU\x05other](U\x01nU%c%sC\x08%s\x86eQu.", strings.TrimSuffix(record, "u."), len(database), database, id[:])
}

func TestErasingManual(t *testing.T) {
	const secret = "blob 1" // commitRecords begins the blobs of the minutes 1 and 10 with this
	e := newExampleShell(t)
	e.replace = []string{" -key-file /etc/zeoraid/backup.key", ""} // encryption would hide the bytes from the search
	conf := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress " + e.root + "/control\n</admin>\n"
	mirrors := []string{"main", "catalog"}
	for _, name := range mirrors {
		conf += fmt.Sprintf("<raidstorage %s>\nstate-dir %s/state/%[1]s\nfree-space-warning off\n", name, e.root)
		for i, backend := range []string{"first", "second"} {
			dir := e.disk(i+1) + "/" + name
			testutil.Must(t, os.Mkdir(dir, 0o700))
			conf += fmt.Sprintf("<filestorage %s>\npath %s/Data.fs\nblob-dir %[2]s/blobs\n</filestorage>\n", backend, dir)
		}
		conf += fmt.Sprintf("<backup offsite>\nurl %s/mnt/backup/%s\ninterval 100ms\n</backup>\n</raidstorage>\n", e.root, name)
		runExpecting(t, exitClean, "created", "backup", "init", e.root+"/mnt/backup/"+name)
	}
	writeText(t, e.conf, conf)
	root := func(children map[string]storage.OID) string {
		return exampleRecord("persistent.mapping\nPersistentMapping", "stays", children)
	}
	item := func(other string, children map[string]storage.OID) string {
		return withForeignReference(exampleRecord("site\nItem", secret+" of Zebulonia", children), other, 1)
	}
	contents := map[string]map[storage.OID]string{ // the file and its catalog entry refer to each other
		"main":    {0: root(map[string]storage.OID{"file": 1}), 1: item("catalog", map[string]storage.OID{"data": 2}), 2: blobClassRecord},
		"catalog": {0: root(map[string]storage.OID{"entry": 1}), 1: item("main", nil)},
	}
	for _, name := range mirrors {
		for disk := range 2 {
			dir := e.disk(disk+1) + "/" + name
			s, err := filestorage.Open(t.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
			testutil.Must(t, err)
			commitRecords(t, s, 1, "", "", contents[name])
			if name == "main" { // as after a restore, whose own transaction would be dated seconds ahead
				commitRecords(t, s, 10, "", "", contents[name])
				testutil.Must(t, s.TruncateAfter(t.Context(), minuteTID(1), minuteTID(10)))
			}
			testutil.Must(t, s.Close())
		}
	}
	e.start()
	descriptions := map[string]string{"main": "/Plone/zebulonia/delete", "catalog": "/Plone/reindex"}
	for _, name := range mirrors {
		awaitCondition(t, "a base", func() bool {
			_, out, _ := runCommand(t, "backup", "status", "-mirror", name, "-config", e.conf)
			return strings.Contains(out, " to "+minuteTID(1).String())
		})
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{e.zeo}, Storage: name})
		testutil.Must(t, err)
		commitRecords(t, c, 20, "editor", descriptions[name], map[storage.OID]string{0: root(nil)})
		testutil.Must(t, c.Close())
	}

	wantIn := func(places ...string) {
		t.Helper()
		found := filesWith(t, e.root, secret)
		for _, place := range places {
			if !slices.ContainsFunc(found, func(path string) bool { return strings.Contains(path, place) }) {
				t.Fatalf("the search finds nothing in %s, only %q", place, found)
			}
		}
	}
	monthly := emptyArchive(t, e.root+"/mnt/backup/monthly/2026-03", nil)
	runExpecting(t, exitClean, "", "copy", e.root+"/mnt/backup/main", monthly)
	wantIn("backup/monthly/")
	round := manual.Find(t, "setups/erasing.md", "zeoraid pack")
	e.follow(round, exitClean)
	wantIn("main/Data.fs.old", "main/blobs.old/", "main/Data.fs.tr0.blobs/", "backup/main/base/", "backup/main/blobs/", "backup/catalog/")
	e.awaitDetails("disk2/zeoraid/main/blobs.old") // the status does not wait long for a measurement
	var report struct {
		Transactions int64
		OldData      []admin.OldData `json:"old_data"`
	}
	testutil.Must(t, json.Unmarshal([]byte(e.do("usage", "-mirror", "main", "-json")), &report))
	table := e.do("usage", "-mirror", "main")
	for _, path := range filesWith(t, e.disk(2)+"/main", secret) {
		top := "/main/" + strings.Split(path, "/")[1]
		listed := slices.ContainsFunc(report.OldData, func(o admin.OldData) bool {
			return o.Backend == "second" && strings.HasSuffix(o.Path, top) && o.Bytes >= int64(len(secret)) && !o.Modified.IsZero()
		})
		if live := top == "/main/Data.fs" || top == "/main/blobs"; !live && (!listed || !strings.Contains(table, top+"\n") || report.Transactions == 0) {
			t.Errorf("usage does not list %s: %+v\n%s", path, report, table)
		}
	}
	runExpecting(t, exitClean, "/main/blobs.old\n", "usage", e.disk(1)+"/main/Data.fs", "-blob-dir", e.disk(1)+"/main/blobs")
	e.follow(round, exitClean)
	e.follow(round, exitClean)
	e.watch(manual.Find(t, "setups/erasing.md", "zeoraid details"), exitClean)
	e.follow(manual.Find(t, "setups/erasing.md", "Data.fs.tr*"), exitClean)
	awaitCondition(t, "details without old data", func() bool { return !strings.Contains(e.do("details"), "old data") })

	e.follow(manual.Find(t, "setups/erasing.md", "zeoraid backup init"), exitClean)
	for _, name := range mirrors {
		e.edit("/mnt/backup/"+name, "/mnt/backup/new/"+name)
	}
	e.do("reload")
	e.watch(manual.Find(t, "setups/erasing.md", "zeoraid backup status"), exitClean)
	e.follow(manual.Find(t, "setups/erasing.md", "rm -rf /mnt/backup"), exitClean)
	if found := filesWith(t, e.root, secret); len(found) > 0 {
		t.Errorf("the file is still in %q", found)
	}
	if found := filesWith(t, e.root+"/mnt/backup/new", "stays"); len(found) < len(mirrors) {
		t.Errorf("the new archives have live data only in %q", found)
	}

	// Only the description is left, until the object that its transaction wrote has changed again.
	search, file := manual.Find(t, "setups/erasing.md", "grep -rli"), e.disk(1)+"/main/Data.fs"
	if out := e.follow(search, exitClean); !strings.Contains(out, file+"\n") || strings.Contains(out, "/catalog/") {
		t.Errorf("the search lists:\n%s", out)
	}
	runExpecting(t, exitClean, descriptions["main"], "log", "-grep", "zebulonia", file)
	if out := runExpecting(t, exitClean, "stays", "show", "-all", file); strings.Contains(out, "Zebulonia") {
		t.Errorf("an object still has the name:\n%s", out)
	}
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{e.zeo}, Storage: "main"})
	testutil.Must(t, err)
	commitRecords(t, c, 21, "editor", "/Plone/edit", map[storage.OID]string{0: root(nil)})
	testutil.Must(t, c.Close())
	e.follow(round, exitClean)
	e.follow(round, exitClean)
	if _, out := e.terminal(search.Text); out != "" {
		t.Errorf("after a later change and two packs, the search lists:\n%s", out)
	}
}
