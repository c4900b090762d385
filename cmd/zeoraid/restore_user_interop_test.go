//go:build interop

package main

import (
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// An NFS server that squashes root lets only the server's user read the archive. So does a local directory of that
// user, for a root that lacks the capabilities to override its mode.
func TestPreviewReadsAsTheServerWithoutChown(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("only root can read as another user")
	}
	d := newBlobSite(t)
	testutil.Must(t,
		os.Chmod(filepath.Dir(d.dir), 0o755), os.Chmod(d.archives, 0o700), exec.Command("chown", "-R", "nobody", d.archives).Run())
	text, err := os.ReadFile(d.dir + "/zeo.conf")
	testutil.Must(t, err, os.WriteFile(d.dir+"/zeo.conf", append(text, "<runner>\nprogram runzeo\nuser nobody\n</runner>\n"...), 0o644))
	preview := func(command ...string) string {
		cmd, out, log := start(t, command[0], append(command[1:], "restore", "-config", d.dir+"/zeo.conf")...)
		text, _ := io.ReadAll(out)
		cmd.Wait()
		return string(text) + log.String()
	}
	if out := preview(executable(t)); !strings.Contains(out, "backend a ends at") {
		t.Errorf("the files that root has yet to hand over are not read:\n%s", out)
	}
	testutil.Must(t, exec.Command("chown", "-R", "nobody", d.dir+"/a", d.dir+"/b").Run())
	if out := preview("setpriv", "--bounding-set=-dac_override,-dac_read_search", executable(t)); !strings.Contains(out, "backup offsite ends at") {
		t.Errorf("the archive is not read:\n%s", out)
	}
}

// The archive may belong to a backup account, or to nobody on NFS. That user must not get the database.
func TestRestoreOnANewMachineAsksForTheServersUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("only root can restore for another user")
	}
	const warning = "will belong to root"
	for _, c := range []struct {
		runner string
		uid    int
	}{{"", 0}, {"<runner>\nuser 1\n</runner>\n", 1}} {
		d := newBlobSite(t)
		conf := d.dir + "/zeo.conf"
		writeText(t, conf, readText(t, conf)+c.runner)
		testutil.Must(t, os.Chmod(filepath.Dir(d.dir), 0o755), os.Chmod(d.dir, 0o755), exec.Command("chown", "-R", "1", d.archives).Run())
		testutil.Must(t, os.RemoveAll(d.dir+"/a"), os.RemoveAll(d.dir+"/b"))
		out, err := exec.CommandContext(t.Context(), executable(t), "restore", "-config", conf, "-yes").CombinedOutput()
		if err != nil || strings.Contains(string(out), warning) != (c.uid == 0) {
			t.Fatalf("for user %d: %v: %s", c.uid, err, out)
		}
		for _, dir := range []string{"/state", "/a", "/b"} {
			testutil.Must(t, filepath.Walk(d.dir+dir, func(path string, info fs.FileInfo, err error) error {
				if err == nil && int(owner(info)) != c.uid {
					t.Errorf("%s belongs to user %d, want %d", path, owner(info), c.uid)
				}
				return err
			}))
		}
	}
}
