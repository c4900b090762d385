package running

import (
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// spool supplies the current [tempDirs] of a served storage. Its methods are safe for concurrent use.
type spool struct {
	here   atomic.Pointer[config.Storage]     // as in Config.Here
	mirror atomic.Pointer[raidstorage.Mirror] // nil unless the storage is a mirror that has started
}

func (s *spool) configure(c *config.Config, name string) {
	s.here.Store(&c.Here()[config.IndexOf(c.Storages, name)])
}

func (s *spool) dirs() []string { return tempDirsWithout(*s.here.Load(), s.outOfService()) }

// outOfService returns the backends whose disks an operator may unmount at any time.
func (s *spool) outOfService() (names []string) {
	if m := s.mirror.Load(); m != nil {
		for _, b := range Outline(m).Backends { // each uploaded blob asks
			if b.State == raidstorage.StateFailed || b.State == raidstorage.StateDisabled {
				names = append(names, b.Name)
			}
		}
	}
	return names
}

// TempDirs returns the [tempDirs] of one storage of o. It follows reloads, and omits the backends that are out of service.
func (o *Opened) TempDirs(name string) []string {
	if s := o.current().spools[name]; s != nil {
		return s.dirs()
	}
	return nil
}

// OutOfService returns the failed and disabled backends of a mirror.
func (o *Opened) OutOfService(name string) []string { return o.spools[name].outOfService() }

// StandbyTempDirs is TempDirs for a host that learns from the leader which backends are out of service.
func StandbyTempDirs(c *config.Config, name string, outOfService []string) []string {
	if i := config.IndexOf(c.Storages, name); i >= 0 {
		return tempDirsWithout(c.Here()[i], outOfService)
	}
	return nil // it has just been removed
}

func tempDirsWithout(v config.Storage, backends []string) []string {
	if m, ok := v.Kind.(*config.Mirror); ok && len(backends) > 0 {
		rest := *m
		rest.Members = slices.DeleteFunc(slices.Clone(m.Members), func(b config.Storage) bool { return slices.Contains(backends, b.Name) })
		v.Kind = &rest
	}
	return tempDirs(v)
}

// tempDirs returns the directories for spooling a storage's large transactions and blobs, in order
// of preference. They are on the destination disks, because the system's temporary directory may be
// small or in memory. Only the last element of each path may be missing. A storage without a disk
// has none.
func tempDirs(v config.Storage) []string {
	switch k := v.Kind.(type) {
	case *config.FileStorage:
		switch {
		case k.ReadOnly:
		case k.BlobDir != "":
			// ZODB uses the same directory; see its blob.py. The trailing dot keeps callers from
			// creating it: an otherwise empty blob directory that contains it, such as an unmounted
			// mount point, would be taken for one with the oldest layout.
			return []string{filepath.Join(k.BlobDir, "tmp") + "/."}
		default:
			return []string{filepath.Dir(k.Path)}
		}
	case *config.Mirror:
		own := ownTempDirs(k)
		all := slices.Clone(own[:len(own)-1])
		for _, m := range k.Members {
			if f, ok := m.Kind.(*config.FileStorage); ok && f.BlobDir != "" {
				all = append(all, tempDirs(m)...)
			}
		}
		return append(all, own[len(own)-1])
	}
	return nil
}

// ownTempDirs returns the candidates for components that keep one temporary directory while they
// are open. It must not be on a backend's disk, whose failure would then take out the other
// backends too. The state directory is safe, because a mirror cannot run for long without it
// anyway.
func ownTempDirs(m *config.Mirror) []string {
	all := []string{filepath.Join(m.StateDir, "tmp")}
	if m.TempDir != "" {
		all = append([]string{m.TempDir}, all...)
	}
	return all
}

// firstWritable returns the first of dirs that is writable now, or "".
func firstWritable(dirs []string) string {
	const write = 2
	for _, dir := range dirs {
		_ = os.Mkdir(dir, 0o700) // if this fails, so does the access check
		if syscall.Access(dir, write) == nil {
			return dir
		}
	}
	return ""
}

// firstResponsive is like firstWritable, but skips a directory whose disk hangs.
func firstResponsive(disks *tempdir.Disks, dirs []string) string {
	for _, dir := range dirs {
		probe := func() (string, error) { return firstWritable([]string{dir}), nil }
		if found, _ := tempdir.Call(disks, dir+"/.", probe, nil); found != "" {
			return found
		}
	}
	return ""
}

// leftovers are the temporary files that a killed server has left for a storage.
type leftovers struct {
	files []string
	lock  *os.File // if not nil, must stay open as long as the storage
}

// findLeftovers returns the leftovers of v in dirs, or none if a disk hangs. Several mirrors and servers may share a
// temp-dir. Each holds a shared lock on it while open, and its files count as leftovers only if
// there is no other holder.
func findLeftovers(v config.Storage, dirs []string) leftovers {
	found, _ := config.WithDiskTimeout(func() (left leftovers) {
		if m, ok := v.Kind.(*config.Mirror); ok && m.TempDir != "" {
			left = lockTempDir(m.TempDir)
			dirs = slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return dir == m.TempDir })
		}
		left.files = append(left.files, leftoverFiles(dirs)...)
		return left
	})
	return found
}

func lockTempDir(path string) leftovers {
	_ = os.Mkdir(path, 0o700) // as in firstWritable
	dir, err := os.Open(path)
	if err != nil {
		return leftovers{}
	}
	left := leftovers{lock: dir}
	if syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
		left.files = leftoverFiles([]string{path})
	}
	_ = syscall.Flock(int(dir.Fd()), syscall.LOCK_SH) // where locks fail, no server removes anything
	return left
}

// LockTempDirs keeps other servers from taking the temporary files of a host for leftovers. It returns the lock
// of each storage. Call it after [Export], which would otherwise find none.
func LockTempDirs(c *config.Config) map[string]io.Closer {
	locks := make([]resource, len(c.Storages))
	var group sync.WaitGroup
	for i, v := range c.Storages {
		group.Go(func() { locks[i] = resource{findLeftovers(v, nil), v.Name} })
	}
	group.Wait()
	byName := make(map[string]io.Closer)
	for _, lock := range locks {
		byName[lock.storage] = lock.Closer
	}
	return byName
}

// Close releases the lock.
func (l leftovers) Close() error {
	if l.lock == nil {
		return nil
	}
	return l.lock.Close()
}

func (l leftovers) remove(logger *slog.Logger) {
	err, ended := config.WithDiskTimeout(func() error { return removeAll(l.files) })
	if !ended {
		err = errors.New("its disk does not respond")
	}
	if err != nil {
		logger.Warn("cannot remove leftover temporary file", "err", err)
	}
}

// leftoverFiles lists the server's temporary files in dirs. They may belong to a running server
// until this process has opened the storage exclusively; only then may they be removed.
func leftoverFiles(dirs []string) []string {
	var all []string
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // a missing directory has no leftovers
		for _, e := range entries {
			for _, prefix := range []string{"zeoserver-blob-", "zeoserver-txn-", "zeoclient-"} {
				if strings.HasPrefix(e.Name(), prefix) && e.Type() == fs.FileMode(0) {
					all = append(all, filepath.Join(dir, e.Name()))
				}
			}
		}
	}
	return all
}

func removeAll(paths []string) error {
	var errs []error
	for _, path := range paths {
		if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) { // another mirror may have found it too
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// DiskProbe returns a function that checks whether this host can write the temporary files that a
// leader needs: uploads from clients, and blobs on their way to and from other hosts. A disk that hangs
// fails the check after a few seconds. The function is not safe for concurrent use.
func DiskProbe(c *config.Config) func() error {
	var sets [][]string
	for _, v := range c.Here() {
		if m, ok := v.Kind.(*config.Mirror); ok {
			sets = append(sets, tempDirs(v), ownTempDirs(m))
		}
	}
	var disks tempdir.Disks
	var err error
	return func() error {
		failing := err != nil
		for _, dirs := range sets {
			if err = disks.Probe(dirs, failing); err != nil {
				break
			}
		}
		return err
	}
}

// TransitDirs returns, by mirror, a writable directory for the blobs that a standby exchanges with the
// leader. It is empty where the system's temporary directory must do.
func TransitDirs(c *config.Config) map[string]string {
	dirs := make(map[string]string)
	for name, m := range config.Mirrors(c.Storages) {
		dirs[name], _ = config.WithDiskTimeout(func() string { return firstWritable(ownTempDirs(m)) })
	}
	return dirs
}
