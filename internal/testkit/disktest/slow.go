//go:build linux

package disktest

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// NewSlow mounts an ext4 file system with the speed of a cloud volume; see the command slowfile.
func NewSlow(t testing.TB, size int64) *Disk {
	t.Helper()
	dir := t.TempDir()
	d := &Disk{t: t, Dir: t.TempDir()}
	program, image, device := filepath.Join(dir, "slowfile"), filepath.Join(dir, "image"), filepath.Join(dir, "device")
	d.run("go", "build", "-o", program, "github.com/zeoraid/raidstorage/internal/testkit/disktest/slowfile")
	d.check(os.WriteFile(device, nil, 0o600))
	d.check(os.WriteFile(image, nil, 0o600))
	d.check(os.Truncate(image, size))
	d.run("mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-E", "lazy_journal_init=1", image)

	before := d.deviceOf(device)
	daemon := exec.Command(program, image, device, badSector)
	daemon.Stderr, daemon.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setpgid: true}
	d.check(daemon.Start())
	d.daemon, d.medium = daemon.Process, image
	t.Cleanup(func() {
		_ = unix.Unmount(device, unix.MNT_DETACH) // fails if the daemon did not mount it
		_ = daemon.Process.Kill()
		_ = daemon.Wait() // reports the signal
	})
	d.awaitMount(device, before, "slowfile")
	d.run("mount", "-o", "loop,noinit_itable", device, d.Dir)
	t.Cleanup(d.unmount)
	// Without direct I/O, the loop device would make one request at a time.
	d.run("sh", "-c", `losetup --direct-io=on "$(findmnt -no SOURCE "$0")"`, d.Dir)
	return d
}

// badSector is the beginning of a sector that slowfile refuses to read.
const badSector = "\x01bad\x02\x03"

// BreakSector makes the device of a disk from [NewSlow] fail to read one sector of a file, until that is
// rewritten. The sector's contents are lost, and the file must have six bytes in it.
func (d *Disk) BreakSector(path string, offset int64) {
	d.t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	d.check(err)
	defer f.Close()
	_, err = f.WriteAt([]byte(badSector), offset&^511)
	d.check(err)
	d.check(evict(path))
	if _, err := f.ReadAt(make([]byte, 1), offset); !errors.Is(err, syscall.EIO) {
		d.t.Fatalf("read the bad sector of %s: got error %v, want EIO", path, err)
	}
}

// BreakSectorBelow is like [Disk.BreakSector], but works below the file system, so the file keeps its times and may
// have any size. With cached, the page cache has the good contents of the whole file, and otherwise nothing of it.
func (d *Disk) BreakSectorBelow(path string, offset int64, cached bool) {
	d.t.Helper()
	const blockSize, fibmap = 4096, 1
	f, err := os.Open(path)
	d.check(err)
	defer f.Close()
	d.check(f.Sync())
	if cached {
		_, err = io.Copy(io.Discard, f)
		d.check(err)
	}
	block := int32(offset / blockSize)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), fibmap, uintptr(unsafe.Pointer(&block))); errno != 0 || block == 0 {
		d.t.Fatalf("%s has no block at offset %d: %v", path, offset, errno)
	}
	medium, err := os.OpenFile(d.medium, os.O_WRONLY, 0)
	d.check(err)
	defer medium.Close()
	_, err = medium.WriteAt([]byte(badSector), int64(block)*blockSize+offset%blockSize&^511)
	d.check(err)
	if !cached {
		d.check(evict(path))
	}
}

// HasBadSector reports whether the device fails to read a part of the file at path. It leaves the page cache as it is.
func (d *Disk) HasBadSector(path string) bool {
	d.t.Helper()
	f, err := os.Open(path)
	d.check(err)
	defer f.Close()
	direct := osfile.NewDirect(f)
	defer direct.Close()
	if _, err = io.Copy(io.Discard, io.NewSectionReader(direct, 0, 1<<40)); !osfile.IsBadSector(err) {
		d.check(err)
	}
	return err != nil
}

// Fail makes the device of a disk from [NewSlow] fail all reads and writes from now on.
func (d *Disk) Fail() {
	d.t.Helper()
	d.check(d.daemon.Kill())
}
