//go:build linux

// Package disktest gives tests real file systems that they can fill, freeze, hang and damage.
//
// It needs root, loop devices, FUSE and the programs that .ci/disks installs, so only tests with the
// tag interop use it. Create a disk before the processes that use it: cleanups run in reverse order.
package disktest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Disk is a mounted file system. It is unmounted when the test ends.
type Disk struct {
	Dir string // the mount point

	t      testing.TB
	daemon *os.Process // serves the disk or its image; nil if the disk cannot hang
	image  string      // empty without a loop device
	medium string      // the file below the device; empty without one
	frozen bool
}

// New mounts an empty file system of size bytes. kind is "ext4", "xfs", "btrfs" or "tmpfs". XFS
// needs at least 300 MiB, and btrfs 120 MiB.
func New(t testing.TB, kind string, size int64) *Disk {
	t.Helper()
	if kind == "tmpfs" {
		d := &Disk{t: t, Dir: t.TempDir()}
		d.run("mount", "-t", "tmpfs", "-o", fmt.Sprintf("size=%d", size), "tmpfs", d.Dir)
		t.Cleanup(d.unmount)
		return d
	}
	return newImage(t, kind, size, t.TempDir())
}

func newImage(t testing.TB, kind string, size int64, dir string) *Disk {
	t.Helper()
	d := &Disk{t: t, Dir: t.TempDir(), image: filepath.Join(dir, "image")}
	d.check(os.WriteFile(d.image, nil, 0o600))
	d.check(os.Truncate(d.image, size))
	d.medium = d.image
	args := []string{"-q"}
	if kind == "ext4" {
		args = append(args, "-b", "4096", "-m", "0", "-E", "lazy_journal_init=1")
	}
	d.format(kind, args)
	d.run("mount", "-o", "loop", d.image, d.Dir)
	t.Cleanup(d.unmount)
	return d
}

// NewNetwork mounts a file system that hangs like a hard NFS mount: after [Disk.Hang], calls such
// as stat and close block too.
func NewNetwork(t testing.TB) *Disk {
	t.Helper()
	backing := t.TempDir()
	d := &Disk{t: t, Dir: t.TempDir()}
	before := d.deviceOf(d.Dir)
	daemon := exec.Command("bindfs", "-f", backing, d.Dir)
	daemon.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	d.check(daemon.Start())
	d.daemon = daemon.Process
	t.Cleanup(func() {
		d.unmount()
		_ = daemon.Process.Kill()
		_ = daemon.Wait() // reports the signal
	})
	d.awaitMount(d.Dir, before, "bindfs")
	return d
}

func (d *Disk) deviceOf(path string) uint64 {
	d.t.Helper()
	var info unix.Stat_t
	d.check(unix.Stat(path, &info))
	return uint64(info.Dev)
}

// awaitMount waits until a daemon has mounted another device than before on path.
func (d *Disk) awaitMount(path string, before uint64, daemon string) {
	d.t.Helper()
	poll := time.NewTicker(5 * time.Millisecond)
	defer poll.Stop()
	for deadline := time.Now().Add(time.Minute); d.deviceOf(path) == before; <-poll.C {
		if time.Now().After(deadline) {
			d.t.Fatalf("%s did not mount its file system", daemon)
		}
	}
}

// NewBlock mounts an ext4 file system that hangs like a lost iSCSI path: after [Disk.Hang], calls
// block if they need the device, and succeed if the kernel's caches suffice.
func NewBlock(t testing.TB, size int64) *Disk {
	t.Helper()
	network := NewNetwork(t)
	d := newImage(t, "ext4", size, network.Dir)
	d.daemon = network.daemon
	return d
}

// Hang stops a disk from [NewNetwork] or [NewBlock] until [Disk.Resume] or the end of the test.
func (d *Disk) Hang() {
	d.t.Helper()
	d.check(d.daemon.Signal(syscall.SIGSTOP))
	d.t.Cleanup(d.Resume) // before the cleanups that wait for processes blocked on the disk
	var info unix.Siginfo
	d.check(unix.Waitid(unix.P_PID, d.daemon.Pid, &info, unix.WSTOPPED|unix.WNOWAIT, nil))
}

// Freeze blocks writes, as during a snapshot, until [Disk.Resume] or the end of the test.
func (d *Disk) Freeze() {
	d.t.Helper()
	d.run("fsfreeze", "-f", d.Dir)
	d.frozen = true
	d.t.Cleanup(d.Resume)
}

// Resume ends [Disk.Hang] and [Disk.Freeze].
func (d *Disk) Resume() {
	if d.daemon != nil {
		_ = d.daemon.Signal(syscall.SIGCONT) // fails only after the daemon has exited
	}
	if d.frozen {
		d.frozen = false
		d.run("fsfreeze", "-u", d.Dir)
	}
}

// Evict removes the contents of all files from the page cache, except pages that a process has mapped.
func (d *Disk) Evict() {
	d.t.Helper()
	d.check(filepath.WalkDir(d.Dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			err = evict(path)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil // a temporary file
		}
		return err
	}))
	if d.image != "" {
		d.check(evict(d.image))
	}
}

func evict(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
}

// Fill takes all free space, as a growing log file would, until [Disk.Free].
func (d *Disk) Fill() {
	d.t.Helper()
	f, err := os.OpenFile(filepath.Join(d.Dir, "filler"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	d.check(err)
	defer f.Close()
	block := make([]byte, 4096)
	for range 3 { // a sync returns the space that delayed allocation has overestimated
		for step := int64(64 << 20); step >= int64(len(block)); step /= 4 {
			for {
				info, err := f.Stat()
				d.check(err)
				if unix.Fallocate(int(f.Fd()), 0, info.Size(), step) != nil {
					break
				}
			}
		}
		for err = nil; err == nil; {
			_, err = f.Write(block)
		}
		_ = unix.Syncfs(int(f.Fd())) // may report the full disk
	}
}

// Free returns the space that [Disk.Fill] took.
func (d *Disk) Free() {
	d.t.Helper()
	d.check(os.Remove(filepath.Join(d.Dir, "filler")))
	d.run("sync", "-f", d.Dir)
}

// unmount detaches the file system lazily, because a loop device releases its image in the background.
func (d *Disk) unmount() {
	d.Resume()
	if err := unix.Unmount(d.Dir, unix.MNT_DETACH); err != nil {
		d.t.Errorf("unmount %s: %v", d.Dir, err)
	}
}

func (d *Disk) run(program string, args ...string) {
	d.t.Helper()
	if out, err := exec.Command(program, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s %q: %v: %s (the test needs root and .ci/disks)", program, args, err, out)
	}
}

func (d *Disk) check(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

// withoutMountTable is a script that runs its arguments with an empty /proc/self/mounts. It needs its own mount namespace.
const withoutMountTable = `mount -t tmpfs tmpfs /proc && mkdir /proc/self && touch /proc/self/mounts && exec "$@"`

// format makes the file system. mkfs.btrfs examines the file behind each mounted loop device, and refuses to work if one has failed.
// That of another test may have, by [Disk.Fail] or because that test was killed, so the mounts are hidden from it.
func (d *Disk) format(kind string, args []string) {
	d.t.Helper()
	command := slices.Concat([]string{"mkfs." + kind}, args, []string{d.image})
	if kind == "btrfs" {
		command = slices.Concat([]string{"unshare", "--mount", "sh", "-c", withoutMountTable, "sh"}, command)
	}
	d.run(command[0], command[1:]...)
}
