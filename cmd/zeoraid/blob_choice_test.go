//go:build long

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// choiceSite is a server whose backends, and perhaps a backup, have one blob with the contents "content".
type choiceSite struct {
	*server
	t         *testing.T
	conf, dir string
	blobDirs  map[string]string
	tid       storage.TID
	stop      func()
}

const chosenOID = 1

func newChoiceSite(t *testing.T, second, backup bool) *choiceSite {
	s := &choiceSite{t: t, dir: filepath.Join(t.TempDir(), "Ann's site")}
	s.blobDirs = map[string]string{"a": s.dir + "/disk/blobs"}
	var sections string
	if second {
		s.blobDirs["b"], sections = s.dir+"/b", "<filestorage b>\npath DIR/b.fs\nblob-dir DIR/b\n</filestorage>\n"
	}
	if backup {
		sections += "<backup offsite>\nurl DIR/archive\ninterval 1s\n</backup>\n"
	}
	s.conf = writeBackupConfig(t, s.dir, sections+"auto-recover off")
	runExpecting(t, exitClean, "created", "backup", "init", s.dir+"/archive")
	s.start()
	storagetest.Commit(t, client(t, s.zeo), map[storage.OID]string{0: storagetest.Pickled("root", chosenOID)})
	if s.tid = commitOne(t, s.zeo, chosenOID); backup {
		awaitArchived(t, s.admin, s.tid)
	}
	s.stop()
	s.exitStatus(t)
	return s
}

func (s *choiceSite) start() {
	s.server, s.stop = startServer(s.t, "serve", "-config", s.conf, "-admin", "127.0.0.1:0")
}

// wantNoFindings runs a verification. Its status is not 0 if there is only one backend.
func (s *choiceSite) wantNoFindings(args ...string) {
	s.t.Helper()
	if status, out, errs := runCommand(s.t, args...); status != exitClean && (status != exitUnknown || len(s.blobDirs) > 1) {
		s.t.Fatalf("%q: status %d:\n%s%s", args, status, out, errs)
	}
}

// paste runs the commands of the part of hint that begins with choice. Those of a shell run on the named backends.
func (s *choiceSite) paste(hint, choice, backends string) {
	s.t.Helper()
	_, hint, found := strings.Cut(hint, choice)
	hint, _, _ = strings.Cut(hint, "; to ")
	commands := regexp.MustCompile(`run: ([^;\n]+)`).FindAllStringSubmatch(hint, -1)
	if !found || len(commands) == 0 {
		s.t.Fatalf("no command %s", choice)
	}
	for _, command := range commands {
		if args, isOurs := strings.CutPrefix(command[1], "zeoraid "); isOurs {
			s.wantNoFindings(strings.Fields(args)...)
			continue
		}
		for _, name := range strings.Split(backends, "") {
			shell := exec.CommandContext(s.t.Context(), "/bin/sh", "-c", command[1])
			shell.Dir = s.blobDirs[name]
			if out, err := shell.CombinedOutput(); err != nil {
				s.t.Fatalf("%s: %v\n%s", command[1], err, out)
			}
		}
	}
}

func TestPastedHintsChooseTheirCopyOfABlob(t *testing.T) {
	t.Parallel()
	const (
		whole, grown, redacted = "content", "content, completed", "[redacted]"
		keepNew, keepPrevious  = "to keep the new contents", "to keep the previous ones"
		isGrown, isRedacted    = "has 11 more bytes after the same 7", "with 10 bytes instead of 7"
	)
	for name, c := range map[string]struct {
		files         []string // on a and, if there are two, on b
		backup, sums  bool
		text          string
		choice, where string
		want          string
	}{
		"grown, and kept":               {[]string{grown, whole}, true, true, isGrown, keepNew, "b", grown},
		"grown, and rejected":           {[]string{grown, whole}, false, true, isGrown, keepPrevious, "a", whole},
		"the only copy has grown":       {[]string{grown}, false, true, isGrown, keepPrevious, "a", whole},
		"padded everywhere":             {[]string{whole + "\x00", whole + "\x00"}, false, true, "with zeros", keepPrevious, "ab", whole},
		"redacted, and kept":            {[]string{redacted}, true, true, isRedacted, keepNew, "", redacted},
		"redacted, and rejected":        {[]string{redacted, redacted}, true, true, "which backup offsite has", keepPrevious, "ab", whole},
		"cut on one":                    {[]string{"con", whole}, false, false, "is a cut form", "unless the correct copy is unknown", "", whole},
		"two copies, the first":         {[]string{whole, redacted}, false, false, isRedacted, "to choose a copy", "b", whole},
		"two copies, the second":        {[]string{whole, redacted}, false, false, "on a has 7 bytes", "to choose a copy", "a", redacted},
		"cut everywhere, the backup's":  {[]string{"con", "con"}, true, false, "cut short after 3 of 7", "to keep the backup's", "ab", whole},
		"cut everywhere, the backends'": {[]string{"con", "con"}, true, false, "cut short after 3 of 7", "to keep the backends'", "", "con"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newChoiceSite(t, len(c.files) > 1, c.backup)
			for i, contents := range c.files {
				file := filepath.Join(s.blobDirs["ab"[i:i+1]], blobdir.File(blobdir.Bushy, chosenOID, s.tid))
				testutil.Must(t, os.Remove(file), os.WriteFile(file, []byte(contents), 0o400))
			}
			if !c.sums {
				testutil.Must(t, os.Remove(s.dir+"/disk/Data.fs"+blobdir.SumsSuffix), os.Remove(s.dir+"/b.fs"+blobdir.SumsSuffix))
			}
			if s.start(); c.backup {
				awaitArchived(t, s.admin, s.tid)
			}
			runExpecting(t, exitFindings, c.text, "verify", "-blobs", "-admin", s.admin)
			s.paste(runExpecting(t, exitRecovering, c.text, "details", "-admin", s.admin), c.choice, c.where)

			for range c.files {
				if got, err := mirrorfixture.ReadBlob(client(t, s.zeo).OpenBlob(t.Context(), chosenOID, s.tid)); got != c.want || err != nil {
					t.Errorf("a client reads %q, %v; want %q", got, err, c.want)
				}
			}
			s.wantNoFindings("verify", "-blobs", "-admin", s.admin)
			runExpecting(t, exitClean, "optimal", "status", "-admin", s.admin)
		})
	}
}

func TestRecoverNamesThePlaceOfTheBlobsThatItHasReplaced(t *testing.T) {
	t.Parallel()
	s := newChoiceSite(t, true, false)
	file := filepath.Join(s.blobDirs["a"], blobdir.File(blobdir.Bushy, chosenOID, s.tid))
	testutil.Must(t, os.Remove(file), os.WriteFile(file, []byte("cOntent"), 0o400))
	for _, data := range []string{s.dir + "/disk/Data.fs", s.dir + "/b.fs"} {
		testutil.Must(t, os.Remove(data+".sums"), os.Remove(data+blobdir.SumsSuffix))
	}
	s.server, s.stop = startServer(t, "serve", "-config", s.conf, "-admin", "127.0.0.1:0", "-force", "a")

	kept := filepath.Join(s.blobDirs["b"], "damaged")
	want := "warning: backend b: replaced 1 blob that differed from backend a; the old files are in " + kept + "\n"
	if status, out, errs := runCommand(t, "recover", "b", "-wait", "-quiet", "-admin", s.admin); status != exitClean || errs != want {
		t.Errorf("status %d:\n%s%s", status, out, errs)
	}
	files, err := os.ReadDir(kept)
	if err != nil || len(files) != 1 || readText(t, filepath.Join(kept, files[0].Name())) != "content" {
		t.Errorf("kept: %v, %v", files, err)
	}
}

func TestRestoreNamesABlobThatIsShorterThanOnTheOnlyBackend(t *testing.T) {
	t.Parallel()
	s := newChoiceSite(t, false, false)
	nightly := t.TempDir()
	testutil.Must(t, os.CopyFS(nightly+"/blobs", os.DirFS(s.blobDirs["a"])))
	writeText(t, nightly+"/Data.fs", readText(t, s.dir+"/disk/Data.fs"))
	testutil.Must(t, os.Truncate(filepath.Join(nightly, "blobs", blobdir.File(blobdir.Bushy, chosenOID, s.tid)), 3))
	s.start()
	commitOne(t, s.zeo, chosenOID+1)
	s.stop()
	s.exitStatus(t)
	testutil.Must(t, os.Remove(s.dir+"/disk/Data.fs"+blobdir.SumsSuffix)) // otherwise the backend's file is restored
	runExpecting(t, exitClean, s.tid.String()+" is cut short after 3 of 7 bytes",
		"restore", "-config", s.conf, "-from", nightly+"/Data.fs", "-blob-dir", nightly+"/blobs", "-yes")
}
