//go:build long && linux

package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func runbookMirrors() []string { return []string{"1", "catalog"} }

// runbookSite is the example server with a second database, catalog, on the same disks. The outputs of
// docs/guide/runbooks.md are those of the mirror 1.
type runbookSite struct{ *exampleServer }

func newRunbookSite(t *testing.T) runbookSite {
	s := runbookSite{newExampleServer(t)}
	s.stop()
	s.edit("127.0.0.1:0", s.root+"/zeo") // a restore reopens the listener, which would get another port
	catalog := "<raidstorage catalog>\nstate-dir " + s.root + "/state-catalog\nfree-space-warning off\n"
	for i, name := range []string{"first", "second"} {
		testutil.Must(t, os.Mkdir(s.dir("catalog", i+1), 0o700))
		catalog += s.backend("catalog", name, i+1)
	}
	writeText(t, s.conf, readText(t, s.conf)+catalog+"</raidstorage>\n")
	s.start()
	c := openMirrorClient(t, s.zeo, "catalog")
	commitRecords(t, c, 0, "admin", "/Plone/import", map[storage.OID]string{
		0:           exampleRecord("persistent.mapping\nPersistentMapping", "", map[string]storage.OID{"news": exampleNews, "logo": exampleLogo}),
		exampleNews: exampleNewsRecord("draft"),
		exampleLogo: blobClassRecord,
	})
	testutil.Must(t, c.Close())
	return s
}

func (s runbookSite) start() {
	s.exampleServer.start()
	s.zeo = s.root + "/zeo"
}

// dir returns the directory of a mirror's backend on a disk.
func (s runbookSite) dir(mirror string, disk int) string {
	if mirror == "1" {
		return s.disk(disk)
	}
	return s.disk(disk) + "/" + mirror
}

func (s runbookSite) backend(mirror, name string, disk int) string {
	return fmt.Sprintf("<filestorage %s>\npath %s/Data.fs\nblob-dir %[2]s/blobs\n</filestorage>\n", name, s.dir(mirror, disk))
}

// editAll replaces text in the sections of both mirrors.
func (s runbookSite) editAll(old, text string) {
	writeText(s.t, s.conf, strings.ReplaceAll(readText(s.t, s.conf), old, text))
}

// each runs a command for both mirrors.
func (e *exampleServer) each(args ...string) {
	e.t.Helper()
	e.do(append(args, "-mirror", "1", "-mirror", "catalog")...)
}

// naming adds -mirror to the command of a step, as the page's introduction says.
func naming(step *manual.Step, mirrors ...string) *manual.Step {
	flags := " -mirror " + strings.Join(mirrors, " -mirror ")
	step.Text = regexp.MustCompile(`(?m)^zeoraid \w+`).ReplaceAllString(step.Text, "${0}"+flags)
	return step
}

// followEach follows a step for both mirrors.
func (s runbookSite) followEach(step *manual.Step) {
	s.t.Helper()
	s.follow(naming(step, runbookMirrors()...), exitClean)
}

// createDirs follows a step that creates the directories of the mirror 1, and repeats it for the other mirror.
func (s runbookSite) createDirs(step *manual.Step) {
	s.t.Helper()
	s.follow(step, exitClean)
	step.Text = regexp.MustCompile(`/mnt/disk\d/zeoraid`).ReplaceAllString(step.Text, "${0}/catalog")
	s.follow(step, exitClean)
}

func (s runbookSite) awaitOptimal() {
	s.t.Helper()
	for _, mirror := range runbookMirrors() {
		s.awaitDetails("mirror " + mirror + ": optimal")
	}
}

// storeEdition changes the news item and the logo of a database, and closes it.
func storeEdition(t *testing.T, db storage.Storage, description, text string) error {
	defer db.Close()
	news, newsErr := storage.Load(t.Context(), db, exampleNews)
	logo, logoErr := storage.Load(t.Context(), db, exampleLogo)
	if err := cmp.Or(newsErr, logoErr); err != nil {
		return err
	}
	meta := storage.Meta{User: []byte("admin"), Description: []byte(description)}
	_, err := storage.Update(t.Context(), db, meta, func(txn storage.Txn) error {
		return cmp.Or(txn.Store(t.Context(), exampleNews, news.Serial, []byte(exampleNewsRecord(text))),
			storage.StoreBlob(t.Context(), txn, exampleLogo, logo.Serial, []byte(blobClassRecord), strings.NewReader(text)))
	})
	return err
}

// wantEdition checks the news item and the logo that a new client reads from a database.
func wantEdition(t *testing.T, address, mirror, title string) {
	t.Helper()
	c, want := openMirrorClient(t, address, mirror), title+" in "+mirror
	defer c.Close()
	if news, err := storage.Load(t.Context(), c, exampleNews); err != nil || string(news.Data) != exampleNewsRecord(want) {
		t.Fatalf("the news item is %.140q, want the title %q (%v)", news.Data, want, err)
	}
	logo, err := storage.Load(t.Context(), c, exampleLogo)
	testutil.Must(t, err)
	blob, err := c.OpenBlob(t.Context(), exampleLogo, logo.Serial)
	testutil.Must(t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); err != nil || string(got) != want {
		t.Fatalf("the logo is %q, want %q (%v)", got, want, err)
	}
}

func (s runbookSite) trySave(mirror, title string) error {
	return storeEdition(s.t, openMirrorClient(s.t, s.zeo, mirror), "/Plone/news/edit", title+" in "+mirror)
}

// save commits an object and a blob to each database.
func (s runbookSite) save(title string) {
	s.t.Helper()
	for _, mirror := range runbookMirrors() {
		testutil.Must(s.t, s.trySave(mirror, title))
	}
}

func (s runbookSite) wantNoCommits() {
	s.t.Helper()
	for _, mirror := range runbookMirrors() {
		if s.trySave(mirror, "refused") == nil {
			s.t.Fatalf("mirror %s has accepted a commit", mirror)
		}
	}
}

func (s runbookSite) want(title string) {
	s.t.Helper()
	for _, mirror := range runbookMirrors() {
		wantEdition(s.t, s.zeo, mirror, title)
	}
}

// wantWithout is like want, while a backend is out of service.
func (s runbookSite) wantWithout(backend, title string) {
	s.t.Helper()
	s.each("disable", backend)
	s.stop() // which empties the record cache
	s.start()
	s.want(title)
	s.each("recover", "-wait", backend)
}

// bypass commits directly to the closed backend of a mirror.
func (s runbookSite) bypass(mirror string, disk int, title string) {
	s.t.Helper()
	dir := s.dir(mirror, disk)
	db, err := filestorage.Open(s.t.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	testutil.Must(s.t, err)
	if mirror == "1" { // the page shows one record
		s.setNews(db, "admin", "fix-titles.py", title)
	} else {
		testutil.Must(s.t, storeEdition(s.t, db, "fix-titles.py", title+" in "+mirror))
	}
}

// onDisk calls f with a file of each mirror's backend on a disk.
func (s runbookSite) onDisk(disk int, name string, f func(path string) error) {
	s.t.Helper()
	for _, mirror := range runbookMirrors() {
		testutil.Must(s.t, f(s.dir(mirror, disk)+"/"+name))
	}
}
