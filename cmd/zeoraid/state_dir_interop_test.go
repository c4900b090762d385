//go:build interop && long && linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// shutDown makes the ext4 file system at dir fail all access, as after the loss of its device.
func shutDown(dir string) error {
	const ext4Shutdown, withoutFlush = 0x8004587d, 2
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, withoutFlush)
}

// refuseWrites makes the files below dir immutable. Linux does not remount a disk read-only while files are open for writing.
func refuseWrites(dir string) error {
	return exec.Command("chattr", "-R", "+i", dir+"/lib", dir+"/zeoraid").Run()
}

func TestRunbooksReplaceARealDiskWithTheStateDirectory(t *testing.T) {
	t.Run("I/O errors", func(t *testing.T) { replaceRealDisk(t, shutDown) })
	t.Run("no writes", func(t *testing.T) { replaceRealDisk(t, refuseWrites) })
}

func replaceRealDisk(t *testing.T, fail func(dir string) error) {
	old, replacement := disktest.New(t, "ext4", 64<<20), disktest.New(t, "ext4", 64<<20)
	e := newRunbookSite(t)
	point := e.root + "/mnt/disk2"
	mount := func(d *disktest.Disk) { testutil.Must(t, unix.Mount(d.Dir, point, "", unix.MS_BIND, "")) }
	testutil.Must(t, os.Rename(point, point+".first"), os.Mkdir(point, 0o755))
	mount(old)
	t.Cleanup(func() { unix.Unmount(point, unix.MNT_DETACH) })
	testutil.Must(t, os.MkdirAll(e.dir("catalog", 2), 0o700))
	e.serveWithStateOnDisk2()
	e.each("recover", "-wait", "second")

	testutil.Must(t, fail(point))
	e.wantNoCommits() // the failure of a backend cannot be recorded
	testutil.Must(t, unix.Unmount(point, unix.MNT_DETACH))
	e.awaitDetails("the disk that was mounted at " + point + " is missing; ")
	e.awaitDetails("state-dir-lost")
	e.wantNoCommits()
	if entries, err := os.ReadDir(point); err != nil || len(entries) > 0 {
		t.Fatalf("the mount point has %v, %v", entries, err)
	}
	mount(replacement)
	e.finishReplacingDisk2()
}

// The operator overlooks that findmnt fails, and corrects the mistake by starting over.
func TestRunbooksFillTheWrongDiskIfNoneIsMounted(t *testing.T) {
	old, replacement := disktest.New(t, "ext4", 64<<20), disktest.New(t, "ext4", 64<<20)
	s := newRunbookSite(t)
	point := s.root + "/mnt/disk2"
	t.Cleanup(func() { unix.Unmount(point, unix.MNT_DETACH) })
	confirm := regexp.MustCompile("`(findmnt [^`]+)`").FindStringSubmatch(readText(t, "../../docs/guide/runbooks.md"))[1]
	for i, disk := range []*disktest.Disk{old, nil, replacement} {
		s.followEach(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid disable second"))
		if i == 1 {
			testutil.Must(t, unix.Unmount(point, unix.MNT_DETACH))
		}
		testutil.Must(t, os.RemoveAll(s.disk(2)))
		if disk != nil {
			testutil.Must(t, unix.Mount(disk.Dir, point, "", unix.MS_BIND, ""))
		}
		if status, out := s.terminal(confirm); (status == exitClean) != (disk != nil) {
			t.Fatalf("disk %d: %s exits with %d:\n%s", i, confirm, status, out)
		}
		title := fmt.Sprint("before disk ", i)
		s.save(title)
		s.createDirs(manual.Find(t, "guide/runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 750"))
		s.followEach(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid recover"))
		s.wantWithout("first", title)
		for _, mirror := range runbookMirrors() {
			var system, file unix.Stat_t
			testutil.Must(t, unix.Stat(s.root, &system), unix.Stat(s.dir(mirror, 2)+"/Data.fs", &file))
			if onSystemDisk := file.Dev == system.Dev; onSystemDisk != (disk == nil) {
				t.Errorf("disk %d: mirror %s is on the system disk: %t", i, mirror, onSystemDisk)
			}
		}
	}
}

func TestStateDirectoryOfRootNeedsAChown(t *testing.T) {
	dir := t.TempDir()
	testutil.Must(t, os.Chmod(filepath.Dir(dir), 0o755), os.WriteFile(dir+"/log", nil, 0o600))
	path, state := runnerFile(t, dir, "user nobody"), dir+"/state"
	cmd, out, log := start(t, executable(t), "serve", "-config", path, "-admin", "127.0.0.1:0")
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	defer signalAndWait(t, cmd, syscall.SIGTERM)
	record := readText(t, state+"/membership.json")
	testutil.Must(t, os.Rename(state, state+".old"), os.Mkdir(state, 0o755))
	var command string
	awaitCondition(t, "a command in the details", func() (found bool) {
		_, out, _ := runCommand(t, "details", "-admin", s.admin)
		_, command, found = strings.Cut(out, "as root, run: mkdir")
		return found
	})
	command, _, _ = strings.Cut(command, "\n")
	testutil.Must(t, exec.Command("sh", "-c", "mkdir"+command).Run())
	commitOne(t, s.zeo, 1)
	if readText(t, state+"/membership.json") != record {
		t.Error("the record has changed")
	}
}
