//go:build interop

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// sharedArchive is an archive that one account writes, and another reads.
type sharedArchive struct {
	t            *testing.T
	dir, program string
	source       storage.Storage
	minute       int
}

const archiveOwner, archiveReader, archiveReaders = 4241, 4242, 4243

func newSharedArchive(t *testing.T) *sharedArchive {
	if os.Geteuid() != 0 {
		t.Fatal("only root can run commands as other users")
	}
	a := &sharedArchive{t: t, dir: t.TempDir(), minute: 50}
	a.program, a.source = a.dir+"/zeoraid", siteWithDeletedFolder(t, a.dir+"/a.fs", a.dir+"/a")
	testutil.Must(t, os.Chmod(filepath.Dir(a.dir), 0o755), os.Chmod(a.dir, 0o777), exec.Command("cp", executable(t), a.program).Run())
	a.run(archiveOwner, nil, "zeoraid backup init site -key-file backup.key && chmod a+r backup.key")
	return a
}

// run runs a script as a user whose own group has the same number.
func (a *sharedArchive) run(user uint32, groups []uint32, script string) string {
	a.t.Helper()
	cmd := exec.Command("sh", "-c", script)
	cmd.Dir, cmd.Env = a.dir, append(os.Environ(), "PATH="+a.dir+":"+os.Getenv("PATH"), "TMPDIR="+a.dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user, Groups: groups}}
	out, err := cmd.CombinedOutput()
	if err != nil {
		a.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// upload archives a transaction with a blob, as the owner in the given groups.
func (a *sharedArchive) upload(umask string, groups ...uint32) {
	a.t.Helper()
	a.minute++
	commitRecords(a.t, a.source, a.minute, "", "", map[storage.OID]string{2: blobClassRecord})
	a.run(0, nil, "chmod -R a+rX a a.fs*")
	a.run(archiveOwner, groups, "umask "+umask+" && zeoraid copy a.fs site -blob-dir a -key-file backup.key")
}

func TestManualCopiesALiveArchiveFromAnotherAccount(t *testing.T) {
	t.Parallel()
	a := newSharedArchive(t)
	site := exampleSite{t, []string{"/mnt/backup", a.dir, "/mnt/offsite/site", a.dir + "/offsite", "/etc/zeoraid", a.dir,
		"chgrp -R backup", fmt.Sprint("chgrp -R ", archiveReaders)}}
	a.upload("077")
	a.run(0, nil, site.local(manual.Find(t, "setups/archives.md", "chgrp").Text))
	step, out := manual.Find(t, "setups/archives.md", "rsync"), ""
	for range 2 { // the first copy, and an update
		for line := range strings.Lines(site.local(step.Text)) {
			a.upload("077", archiveReaders)
			out = a.run(archiveReader, []uint32{archiveReaders}, strings.TrimSuffix(line, " &&\n"))
		}
		step.Check(site.shown(out))
	}
	a.run(archiveReader, nil, "zeoraid restore offsite restored.fs -blob-dir restored -key-file backup.key")
	wantCopyOf(t, a.source, a.minute-2, a.dir+"/restored.fs", a.dir+"/restored")
}

func TestBackupContinuesIfItCannotSetTheGroup(t *testing.T) {
	t.Parallel()
	a := newSharedArchive(t)
	a.run(0, nil, fmt.Sprint("chgrp -R ", archiveReaders, " site && chmod -R g+rX site"))
	a.upload("022")
	if exposed := a.run(0, nil, fmt.Sprint("find site -gid ", archiveOwner, " -perm /077")); exposed != "" {
		t.Errorf("the wrong group can read:\n%s", exposed)
	}
	a.run(archiveOwner, nil, "zeoraid backup verify site -key-file backup.key")
}

func TestSetgidDirectoriesShareAnArchiveWithAnotherGroup(t *testing.T) {
	t.Parallel()
	a := newSharedArchive(t)
	a.run(0, nil, fmt.Sprint("chgrp -R ", archiveReaders, " site && chmod -R g+rX site && find site -type d -exec chmod g+s {} +"))
	a.upload("027")
	a.run(archiveReader, []uint32{archiveReaders}, "zeoraid backup verify site -key-file backup.key")
}
