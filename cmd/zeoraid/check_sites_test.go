package main

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	intranetSection = "<site intranet>\ndatabase main 1\ndatabase catalog 2\n</site>\n"
	shopSection     = "<site shop>\ndatabase main shop\n</site>\n"
)

// newIntranet opens the mirrors 1 and 2, which refer to each other as main and catalog, and others that have the
// same oids with another class.
func newIntranet(t *testing.T, others ...string) *databases {
	d := newDatabases(t, "", append([]string{"1", "2"}, others...)...)
	withClass := strings.NewReplacer("U\x01n", "U\x01m", "\x86e", "cm\nC\n\x87e").Replace
	storagetest.Commit(t, d.mirrors["1"], recordsByOID{1: withClass(referenceTo("catalog", 2))})
	storagetest.Commit(t, d.mirrors["2"], recordsByOID{2: withClass(referenceTo("main", 1))})
	for _, name := range others {
		storagetest.Commit(t, d.mirrors[name], recordsByOID{1: storagetest.Pickled(""), 2: storagetest.Pickled("")})
	}
	return d
}

// checkWith returns the output of a strict check of the configuration, preceded by sections.
func (d *databases) checkWith(sections string, wantStatus int, flags ...string) string {
	d.t.Helper()
	writeText(d.t, d.dir+"/sites.conf", sections+readText(d.t, d.dir+"/zeo.conf"))
	status, out, errs := runCommand(d.t, append([]string{"check", "-strict", "-sample-time", "1m", "-config", d.dir + "/sites.conf"}, flags...)...)
	if status != wantStatus {
		d.t.Errorf("status %d, want %d:\n%s%s", status, wantStatus, out, errs)
	}
	return strings.ReplaceAll(out, d.dir+"/", "")
}

// wantNoAdvice fails the test if reading the references changes the output.
func (d *databases) wantNoAdvice(sections string) {
	d.t.Helper()
	if out := d.checkWith(sections, exitClean); out != d.checkWith(sections, exitClean, "-sample-time", "0") {
		d.t.Errorf("needless advice:\n%s", out)
	}
}

func (d *databases) wantAdvice(out, text string) {
	d.t.Helper()
	if !strings.Contains(out, text) {
		d.t.Errorf("want %q in:\n%s", text, out)
	}
}

func suggestedSections(out string) string {
	return regexp.MustCompile(`(?ms)^<site .*</site>\n`).FindString(out)
}

func TestCheckSuggestsSitesThatCanBePasted(t *testing.T) {
	t.Parallel()
	d := newIntranet(t, "shop")
	out := d.checkWith("", exitClean)
	manual.Find(t, "setups/sites.md", "zeoraid check -config sites.conf").Check(out)
	d.wantNoAdvice(suggestedSections(out))
	d.wantAdvice(d.checkWith("", exitClean, "-json"), `"  database catalog 2"`)
	d.wantAdvice(d.checkWith("<temporarystorage temp/>\n", exitClean), suggestedSections(out)+"# The references of storage temp are unknown")
}

func TestCheckDoesNotChooseBetweenEqualStorages(t *testing.T) {
	t.Parallel()
	d := newIntranet(t, "shop")
	storagetest.Commit(t, d.mirrors["shop"], recordsByOID{2: "\x80\x03cm\nC\n.\x80\x03N."})
	out := d.checkWith("", exitClean)
	d.wantAdvice(out, "several storages fit equally well")
	d.wantAdvice(d.checkWith(suggestedSections(out), exitFindings), `"catalog CHOOSE FROM 2, shop" is not two names`)
	d.wantNoAdvice(intranetSection + shopSection)
}

func TestCheckWarnsOfAContradictedSite(t *testing.T) {
	t.Parallel()
	d := newIntranet(t, "shop")
	mistyped := strings.Replace(intranetSection, "catalog", "catalgo", 1)
	const lacks = `sites.conf:1: warning: storage 1 refers to the database "catalog", which <site intranet> lacks`
	d.wantAdvice(d.checkWith(mistyped+shopSection, exitRecovering), lacks)
	d.wantAdvice(newIntranet(t).checkWith(mistyped, exitRecovering), lacks)
	d.wantAdvice(d.checkWith(strings.Replace(intranetSection, "2", "shop", 1), exitRecovering),
		`sites.conf:3: warning: storage 1 refers to the database "catalog", whose objects are not in storage shop`)
	d.wantAdvice(d.checkWith(strings.Replace(intranetSection, "catalog", `"Catalog"`, 1)+shopSection, exitRecovering),
		`sites.conf:3: warning: storage 1 refers to the database "catalog", but this line has "Catalog"`)
}

func TestCheckGivesHealthySitesNoAdvice(t *testing.T) {
	t.Parallel()
	two := newIntranet(t)
	two.wantNoAdvice("")
	two.wantNoAdvice(intranetSection)
	newDatabases(t, "", "1", "2", "3").wantNoAdvice("")

	d := newIntranet(t, "shop")
	storagetest.Commit(t, d.mirrors["1"], recordsByOID{3: referenceTo("former", 2)})
	storagetest.Commit(t, d.mirrors["1"], recordsByOID{3: referenceTo("sessions", 2)})
	d.wantNoAdvice(strings.Replace(intranetSection, "</", "database sessions temp\n</", 1) + shopSection + "<temporarystorage temp/>\n")
}

func TestCheckReadsTheNewestBackendAndCreatesNothing(t *testing.T) {
	t.Parallel()
	d := newIntranet(t, "shop")
	want := suggestedSections(d.checkWith("", exitClean))
	copied := &databases{t: t, dir: t.TempDir()}
	for _, name := range []string{"1-b.fs", "2-b.fs", "shop.fs", "zeo.conf", "sites.conf"} {
		writeText(t, filepath.Join(copied.dir, name), strings.ReplaceAll(readText(t, filepath.Join(d.dir, name)), d.dir, copied.dir))
	}
	writeText(t, copied.dir+"/2.fs", "FS30")
	before, _ := filepath.Glob(copied.dir + "/*")
	got := suggestedSections(copied.checkWith("", exitClean, "-strict=false"))
	if after, _ := filepath.Glob(copied.dir + "/*"); got == "" || got != want || !slices.Equal(before, after) {
		t.Errorf("files %v, suggestion:\n%s", after, got)
	}
}

func TestCheckLeavesAHungFileBehind(t *testing.T) {
	t.Parallel()
	d := newIntranet(t)
	cfg, err := config.Load(d.dir+"/zeo.conf", config.Options{})
	hung := d.dir + "/hung.fs"
	testutil.Must(t, err, syscall.Mkfifo(hung, 0o600))
	cfg.Storages = append(cfg.Storages, config.Storage{Name: "hung", Kind: &config.FileStorage{Path: hung}})
	advice, _ := checkSites(t.Context(), cfg, 200*time.Millisecond)
	d.wantAdvice(fmt.Sprint(advice), "storage hung was searched only in part")
	writer, err := os.OpenFile(hung, os.O_RDWR, 0) // ends the abandoned call
	testutil.Must(t, err, os.Remove(hung), writer.Close())
}

func TestInitKeepsTheSitesOfItsSource(t *testing.T) {
	t.Chdir(t.TempDir())
	writeText(t, "1.fs", "FS30")
	writeText(t, "2.fs", "FS30")
	writeText(t, "old.conf", "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+intranetSection+"<filestorage>\npath 1.fs\n</filestorage>\n<filestorage 2>\npath 2.fs\n</filestorage>\n")
	runExpecting(t, exitClean, "", "init", "-from", "old.conf", "-admin", "127.0.0.1:0", "disk2")
	if text := readText(t, "zeoraid.conf"); !strings.Contains(strings.ReplaceAll(text, "  ", ""), intranetSection) {
		t.Errorf("the site is lost:\n%s", text)
	}
}
