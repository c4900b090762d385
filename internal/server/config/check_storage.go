package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/access/secretfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// withBackends returns storages and their backends, at any depth.
func withBackends(storages []Storage) (all []Storage) {
	for _, v := range storages {
		all = append(all, v)
		if m, ok := v.Kind.(*Mirror); ok {
			all = append(all, withBackends(m.Members)...)
		}
	}
	return all
}

func (c checker) stateDirs() {
	const lostRecord = "a restart would found a new mirror, which the backups refuse; " +
		"keep the server running, and follow the warning state-dir-lost, so that it can recreate the directory"
	before := len(c.watch.Result.Findings)
	for _, v := range c.config.Storages {
		m, ok := v.Kind.(*Mirror)
		if !ok {
			continue
		}
		id, usable := c.stateDir(v.Pos, m, c.fail)
		if usable && !c.running {
			c.key(c.warn, v.Pos, "state-dir", c.needed(m.StateDir, func() error { return c.config.checkOwnStateDir(m) }))
		}
		if running := c.watch.Server.Records[v.Name]; usable && running != "" && id != running {
			c.key(c.risk, v.Pos, "state-dir", fmt.Errorf("%s lacks the membership record of the running mirror, so %s", quote(m.StateDir), lostRecord))
		}
	}
	for _, path := range c.watch.Server.StateFiles {
		if len(c.watch.Result.Findings) > before { // one finding explains the others
			return
		}
		err := c.needed(filepath.Dir(path), func() error { return checkAccess(path, accessRead) })
		if errors.Is(err, fs.ErrNotExist) {
			err = fmt.Errorf("state-dir: %s was removed while the server was running; put the directory back, or else restart this server while all backends are in sync", quote(path))
		}
		c.risk(Pos{}, err)
	}
}

// checkOwnStateDir returns an error if the state directory of m was last used by another configuration file that
// still exists, and with none of the backends of m.
func (c *Config) checkOwnStateDir(m *Mirror) error {
	n := c.readNote(m.StateDir)
	sharesBackend := slices.ContainsFunc(m.identities(m.StateDir), func(id string) bool { return slices.Contains(n.Backends, id) })
	if sharesBackend || n.Config == "" || n.Config == absoluteOrEmpty(c.Path) || !mayExist(n.Config) {
		return nil
	}
	return fmt.Errorf("%s belongs to mirror %s of %s, which has other backends; give this mirror a directory of its own",
		quote(m.StateDir), plaintext.Line(n.Mirror), quote(n.Config))
}

// stateDir checks the state directory of m, and returns the id of the mirror whose record it holds, if any.
func (c checker) stateDir(pos Pos, m *Mirror, unavailable reporter) (id string, usable bool) {
	if m.StateDir == "" {
		return "", false
	}
	cluster := c.config.Cluster
	id, err := tempdir.Call(c.l.disks, m.StateDir+"/.", func() (string, error) { return m.readState(cluster) }, nil)
	if err != nil {
		c.key(unavailable, pos, "state-dir", err)
		return "", false
	}
	if cluster == nil {
		unavailable(pos, CheckStandalone(m))
	}
	if os.Geteuid() == 0 && c.config.Runner.User == "" {
		c.key(c.warn, pos, "state-dir", checkLeftByRoot(m.StateDir))
	}
	return id, true
}

// readState reads what a start needs from the state directory, and returns the id of a standalone mirror.
func (m *Mirror) readState(cluster *Cluster) (id string, err error) {
	in := func(name string) string { return filepath.Join(m.StateDir, name) }
	const readWrite = accessRead | accessWrite
	if err := cmp.Or(checkDir(m.StateDir), checkExisting(m.StateDir, accessRead), checkExisting(in("lock"), readWrite)); err != nil {
		return "", err
	}
	if cluster == nil {
		var record raidstorage.Membership
		err := cmp.Or(statefile.Read(in("membership.json"), &record), statefile.Read(in("marks.json"), new(any)))
		return record.Mirror, ExplainCorruptRecord(m, err)
	}
	if cluster.Embedded() {
		const etcdDepth = 3 // as in member/wal/FILE
		err = cmp.Or(checkExisting(in("etcd.lock"), accessRead|accessWrite), checkTree(in("etcd"), etcdDepth))
	}
	return "", cmp.Or(err, statefile.Read(in("seen.json"), new(any)))
}

// checkLeftByRoot finds a file of root in another user's directory. Root's own permissions would hide it.
func checkLeftByRoot(dir string) error {
	owner := func(info fs.FileInfo) uint32 { return info.Sys().(*syscall.Stat_t).Uid }
	parent, err := os.Stat(dir)
	if err != nil || owner(parent) == 0 {
		return nil
	}
	entries, _ := os.ReadDir(dir) // readState has checked it
	for _, e := range entries {
		if info, err := e.Info(); err == nil && owner(info) == 0 && info.Mode()&0o004 == 0 && !portablefs.IsSystemEntry(e.Name()) {
			return fmt.Errorf("%s belongs to root, so the directory's owner cannot use it; run: chown -R %d %s",
				quote(e.Name()), owner(parent), plaintext.Typed(dir))
		}
	}
	return nil
}

// checkTree checks that path, if it exists, and depth levels below it can be read and written.
func checkTree(path string, depth int) error {
	if err := checkExisting(path, accessRead|accessWrite); err != nil || depth == 0 {
		return err
	}
	entries, _ := os.ReadDir(path) // it may be a file
	for _, e := range entries {
		if err := checkTree(filepath.Join(path, e.Name()), depth-1); err != nil && !portablefs.IsSystemEntry(e.Name()) {
			return err
		}
	}
	return nil
}

// checkExisting is like checkAccess, but accepts a path that is missing.
func checkExisting(path string, mode uint32) error {
	if err := checkAccess(path, mode); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (c checker) storages() {
	for _, v := range c.config.Storages {
		c.storage(v, true)
	}
	faults := c.watch.Server.BackendFaults
	for _, backend := range slices.Sorted(maps.Keys(faults)) {
		c.about(backend).finding(faults[backend] + "; correct that, and restart this host while another backend is in sync")
	}
}

// unavailable returns the reporter for what keeps a storage from opening.
func (c checker) unavailable(requiredToStart bool) reporter {
	if requiredToStart {
		return c.fail
	}
	return c.risk
}

// storage checks a storage. required means that the server cannot start without it.
func (c checker) storage(v Storage, required bool) {
	report := c.unavailable(required)
	switch k := v.Kind.(type) {
	case *FileStorage:
		if k.Path != "" {
			c.key(report, v.Pos, "path", c.needed(filepath.Dir(k.Path), func() error { return c.checkDataFile(k) }))
		}
		if k.BlobDir != "" && !k.ReadOnly {
			c.key(report, v.Pos, "blob-dir", c.needed(k.BlobDir, func() error { return checkBlobAccess(k.BlobDir) }))
		}
	case *Mirror:
		c.mirror(v, k, required)
	}
}

func (c checker) checkDataFile(f *FileStorage) error {
	if f.ReadOnly {
		return checkAccess(f.Path, accessRead)
	}
	return cmp.Or(c.checkFile(f.Path, 0), checkExisting(f.Path+".lock", accessRead|accessWrite))
}

func checkBlobAccess(dir string) error {
	return cmp.Or(checkDir(dir), checkExisting(filepath.Join(dir, ".layout"), accessRead), checkDir(filepath.Join(dir, "tmp")))
}

func (c checker) mirror(v Storage, m *Mirror, required bool) {
	cluster := c.config.Cluster
	c.fail(v.Pos, CheckBlobSettings(m))
	if c.needed(m.StateDir, func() error { return nil }) != nil { // it hangs, which has been reported
		return
	}
	firstStart := cluster == nil && !hasRecord(m.StateDir) // it needs all full backends
	for _, backend := range m.Members {
		c := c.about(cmp.Or(c.topic.Subject, MemberName(v.Name, backend.Name)))
		switch {
		case cluster != nil && backend.Host != cluster.Self:
		case DirToCreate(m, backend) != "":
			c.key(c.fail, backend.Pos, "path", checkDir(DirToCreate(m, backend)))
		default:
			required := required && firstStart && backend.Role == storage.RoleFull
			if inner, ok := backend.Kind.(*Mirror); ok {
				c.stateDir(backend.Pos, inner, c.unavailable(required))
			}
			c.storage(backend, required)
		}
	}
	if firstStart && !c.running {
		c.emptyBackends(v.Name, m)
	}
}

// backups reports no errors, because the server starts without its backups.
func (c checker) backups() {
	if c.running && c.neverLeads() {
		return
	}
	for name, m := range Mirrors(c.config.Storages) {
		for _, v := range m.Backups {
			c.about(MemberName(name, v.Name)).backup(v)
		}
	}
}

func (c checker) backup(v Backup) {
	c.key(c.risk, v.Pos, "temp-dir", c.unlessHung(v.TempDir, checkDir))
	opts, keyErr := inspect(c, v.KeyFile, v.Options)
	store, err := v.Store()
	if err != nil { // Load has reported it
		c.key(c.risk, v.Pos, "key-file", keyErr)
		return
	}
	if keyErr == nil {
		_, keyErr = archive.NewArchiver(store, archive.Config{Options: opts})
	}
	open := func() error {
		ctx, cancel := context.WithTimeout(context.Background(), archiveTimeout)
		defer cancel()
		_, err := archive.Open(ctx, store, opts)
		return err
	}
	if dir, _ := archiveurl.Dir(v.URL); dir != "" {
		err = c.archiveDir(dir, open)
	} else {
		err = c.bucket(v, store, opts.Key, open)
	}
	if errors.Is(err, archive.ErrKey) {
		keyErr, err = cmp.Or(keyErr, err), nil
	}
	c.key(c.risk, v.Pos, "url", err)
	c.key(c.risk, v.Pos, "key-file", keyErr)
}

const archiveTimeout = 5 * time.Second

// archiveDir checks an archive in a directory, and notes which one it is.
func (c checker) archiveDir(dir string, open func() error) error {
	header, err := inspect(c, dir, func() (string, error) {
		header, _ := secretfile.Read(filepath.Join(dir, "archive.json")) // open reports it, unless a copy is left
		err := cmp.Or(checkDir(dir), checkExisting(dir, accessRead))
		for _, name := range []string{".tmp", "base", "blobs", "claims", "clock", "header", "log", "runs"} { // a share may hold more
			err = cmp.Or(err, checkDir(filepath.Join(dir, name)))
		}
		return header, err
	})
	if isHung(err) {
		return err
	}
	if header != "" {
		c.watch.Result.Archives[c.topic.Subject] = readiness.Digest(header)
	}
	openErr := open()
	if errors.Is(openErr, archive.ErrNotArchive) {
		return fmt.Errorf("%s holds no archive; mount its disk, correct the path, or create the archive with zeoraid backup init", quote(dir))
	}
	return cmp.Or(err, openErr)
}

// bucket checks an archive in object storage. Only a running server connects to it, and only rarely.
func (c checker) bucket(v Backup, store archive.Store, key []byte, open func() error) error {
	credentials, err := inspect(c, cmp.Or(v.S3.CredentialsFile, "~/.aws"), func() (string, error) {
		text, _ := secretfile.Read(v.S3.CredentialsFile) // only to notice a change
		if s, ok := store.(interface{ CheckCredentials() error }); ok {
			return text, s.CheckCredentials()
		}
		return text, nil
	})
	name := "credentials-file"
	if v.S3.AccessKeyID != "" {
		name = "access-key-id"
	}
	c.key(c.risk, v.Pos, name, err)
	if err != nil || !c.running {
		return nil
	}
	limit := cmp.Or(c.watch.Buckets[c.topic.Subject], new(readiness.Bucket))
	c.watch.Buckets[c.topic.Subject] = limit
	return limit.Check([...]any{v.URL, v.S3, credentials, string(key)}, open)
}
