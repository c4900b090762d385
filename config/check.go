package config

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/setup/archiveurl"
	"github.com/zeoraid/raidstorage/storage"
)

// Report is the result of [Check].
type Report struct {
	// Errors prevent a start, and Warnings do not. Both are in file order.
	Errors, Warnings []Fault
	// Config is the configuration if [Load] accepts it, and nil otherwise.
	Config *Config

	root *node
}

// Check finds the problems that [Load] reports, and those that a server would meet next: files that the
// current user cannot read, and directories that it cannot write. It creates and locks nothing and opens no
// connection, so a server may be running. In a cluster, it examines the backends of the local host.
//
// Check returns an [*Error] only if the file at path cannot be read.
func Check(path string, opts Options) (*Report, error) {
	b, root, err := newLoader(opts).loadFile(path)
	if err != nil {
		return nil, err
	}
	c := checker{b, &Report{root: root}}
	if len(b.l.faults.all) == 0 {
		c.report.Config = b.config
		if err := b.config.checkBackupLinks(); err != nil {
			c.fail(b.config.Backups()[0].Pos, err)
		}
	}
	c.server()
	c.cluster()
	c.garbageCollection()
	for _, v := range b.config.Storages {
		c.storage(v, c.fail)
	}
	r := c.report
	r.Errors = b.l.faults.sorted()
	r.Warnings = slices.DeleteFunc(b.warnings.sorted(), func(w Fault) bool { // Load only warns of some errors
		return slices.ContainsFunc(r.Errors, func(e Fault) bool { return e.Pos == w.Pos && e.Message == w.Message })
	})
	r.Warnings = slices.Compact(r.Warnings)
	return r, nil
}

// Position returns where a key of a top-level section is set, or else where that section or the file starts.
func (r *Report) Position(section, key string) Pos {
	for _, n := range r.root.subs {
		if n.typ == section {
			return n.position(key)
		}
	}
	return r.root.pos
}

// position returns where key is set in n or in a section that n wraps, or else the position of n.
func (n *node) position(key string) Pos {
	if e := n.first(key); e.key != "" {
		return e.pos
	}
	if len(n.subs) == 1 && n.typ != "raidstorage" {
		if pos := n.subs[0].position(key); pos != n.subs[0].pos {
			return pos
		}
	}
	return n.pos
}

// find returns the section that starts at pos, or nil.
func (n *node) find(pos Pos) *node {
	for _, sub := range n.subs {
		if sub.pos == pos {
			return sub
		}
		if found := sub.find(pos); found != nil {
			return found
		}
	}
	return nil
}

// checker examines the files that a configuration refers to. Values that Load has rejected are empty.
type checker struct {
	*builder
	report *Report
}

// reporter records err, if it is not nil, as an error or as a warning.
type reporter func(pos Pos, err error)

func (c checker) fail(pos Pos, err error) {
	if err != nil {
		c.l.faults.add(pos, err.Error(), "")
	}
}

func (c checker) warn(pos Pos, err error) {
	if err != nil {
		c.warnings.add(pos, err.Error(), "")
	}
}

// key reports a problem with the value of a key in the section at pos.
func (c checker) key(report reporter, section Pos, key string, err error) {
	if n := c.report.root.find(section); n != nil {
		section = n.position(key)
	}
	if err != nil {
		report(section, fmt.Errorf("%s: %w", key, err))
	}
}

// unlessHung returns the result of check, or an error if the disk of path hangs.
func (c checker) unlessHung(path string, check func(path string) error) error {
	_, err := tempdir.Optional(c.l.disks, path, func() (any, error) { return nil, check(path) })
	return err
}

func isHung(err error) bool { return errtype.Is[*diskguard.HungError](err) }

func (c checker) server() {
	cfg := c.config
	zeo, admin := c.report.Position("zeo", ""), c.report.Position("admin", "")
	var taken []Address
	listen := func(section Pos, a Address) {
		report := c.fail
		if within(a.Path, "/run") { // the service manager may create the directory at the start
			report = c.warn
		}
		if slices.Contains(taken, a) && (a.Port != 0 || a.Path != "") {
			c.key(c.fail, section, "address", fmt.Errorf("%s is used twice", quote(a.String())))
		}
		taken = append(taken, a)
		c.key(report, section, "address", c.checkFile(a.Path, fs.ModeSocket))
	}
	for _, a := range cfg.Server.Addresses {
		listen(zeo, a)
	}
	if a := cfg.Admin.Address; a != nil {
		listen(admin, *a)
	}
	c.key(c.warn, zeo, "pid-filename", c.unlessHung(cfg.Server.PIDFile, func(path string) error { return c.checkFile(path, 0) }))
	if path := cfg.Admin.TokenFile; path != "" {
		_, err := ReadToken(path)
		c.key(c.fail, admin, "token-file", err)
	}
	for _, f := range cfg.Log.Files {
		if f.Standard() || f.Path == "" {
			continue
		}
		err := c.unlessHung(f.Path, c.checkLogFile)
		report := c.fail
		if isHung(err) || c.mirrored && !errors.Is(err, fs.ErrPermission) { // the server then logs to standard error
			report = c.warn
		}
		c.key(report, c.report.Position("eventlog", ""), "path", err)
	}
}

func (c checker) checkLogFile(path string) error {
	if syscall.Access(path, accessWrite) == nil { // it may be a device
		return nil
	}
	return c.checkFile(path, 0)
}

func (c checker) cluster() {
	v, pos := c.config.Cluster, c.report.Position("cluster", "")
	if v == nil {
		return
	}
	if v.Self == "" && len(v.Hosts) > 0 {
		_, err := v.This()
		c.fail(pos, err)
	}
	c.clusterExposure(v, pos)
	if path := v.Etcd.PasswordFile; path != "" {
		password, err := ReadPassword(path)
		c.key(c.fail, pos, "etcd-password-file", err)
		if password != strings.TrimSpace(password) {
			c.key(c.warn, pos, "etcd-password-file", errors.New("the line starts or ends with a space, which is part of the password"))
		}
	}
}

// clusterExposure warns of the ports through which anyone on the network can change the databases.
func (c checker) clusterExposure(v *Cluster, pos Pos) {
	if self, err := v.This(); err == nil && v.TLS == nil && v.SecretFile == "" && !isLocal(v.listenAddress(self).Host, nil) {
		c.warn(pos, fmt.Errorf("anyone who can reach the cluster port %s can read and change the databases; add secret-file or <ssl> to <cluster>, or restrict the port with a firewall",
			v.listenAddress(self)))
	}
	if v.Etcd.User != "" || v.Etcd.Certificate != "" {
		return
	}
	for _, text := range v.Etcd.URLs {
		if u, err := url.Parse(text); err == nil && !isLocal(u.Hostname(), nil) {
			c.key(c.warn, pos, "etcd", fmt.Errorf("anyone who can reach %s can change the leader and the membership record; "+
				"set etcd-certificate or etcd-user and make etcd require it, or restrict its ports with a firewall", text))
			return
		}
	}
}

// storage checks a storage. unavailable reports what keeps it from opening.
func (c checker) storage(v Storage, unavailable reporter) {
	switch k := v.Kind.(type) {
	case *FileStorage:
		if k.ReadOnly && k.Path != "" {
			c.key(unavailable, v.Pos, "path", checkAccess(k.Path, accessRead))
		} else {
			c.key(unavailable, v.Pos, "path", c.checkFile(k.Path, 0))
			c.key(unavailable, v.Pos, "blob-dir", checkDir(k.BlobDir))
		}
	case *Mirror:
		c.mirror(v, k, unavailable)
	}
}

func (c checker) mirror(v Storage, m *Mirror, unavailable reporter) {
	cluster := c.config.Cluster
	c.fail(v.Pos, m.checkBlobSettings())
	stateErr := checkDir(m.StateDir)
	c.key(unavailable, v.Pos, "state-dir", stateErr)
	if cluster == nil && stateErr == nil {
		unavailable(v.Pos, m.checkStandalone())
	}
	c.key(c.warn, v.Pos, "temp-dir", c.unlessHung(m.TempDir, checkDir))
	for _, backend := range m.Members {
		switch {
		case cluster != nil && backend.Host != cluster.Self:
		case m.dirToCreate(backend) != "":
			c.key(c.fail, backend.Pos, "path", checkDir(m.dirToCreate(backend)))
		case cluster == nil && backend.Role == storage.RoleFull && !hasRecord(m.StateDir): // a first start needs all backends
			c.storage(backend, unavailable)
		default:
			c.storage(backend, c.warn)
		}
	}
	for _, backup := range m.Backups { // the server starts without its backups
		c.backup(backup)
	}
}

func (c checker) backup(v Backup) {
	opts, keyErr := tempdir.Optional(c.l.disks, v.KeyFile, v.Options)
	store, err := v.Store()
	if err != nil { // Load has reported it
		c.key(c.warn, v.Pos, "key-file", keyErr)
		return
	}
	if keyErr == nil {
		_, keyErr = archive.NewArchiver(store, archive.Config{Options: opts})
	}
	if dir, _ := archiveurl.Dir(v.URL); dir != "" {
		urlErr := c.unlessHung(dir, checkDir)
		if !isHung(urlErr) {
			err = checkArchive(store, opts)
		}
		switch {
		case errors.Is(err, archive.ErrNotArchive):
			urlErr = fmt.Errorf("%s holds no archive; mount its disk, correct the path, or create the archive with zeoraid backup init", quote(dir))
		case errors.Is(err, archive.ErrKey):
			keyErr = cmp.Or(keyErr, err)
		}
		c.key(c.warn, v.Pos, "url", urlErr)
	}
	c.key(c.warn, v.Pos, "key-file", keyErr)
	if s, ok := store.(interface{ CheckCredentials() error }); ok {
		key := "credentials-file"
		if v.S3.AccessKeyID != "" {
			key = "access-key-id"
		}
		c.key(c.warn, v.Pos, key, c.unlessHung(cmp.Or(v.S3.CredentialsFile, "~/.aws"), func(string) error { return s.CheckCredentials() }))
	}
}

// checkArchive opens the archive in a directory. It returns nil if the disk hangs.
func checkArchive(store archive.Store, opts archive.Options) error {
	err, _ := withDiskTimeout(func() error {
		_, err := archive.Open(context.Background(), store, opts)
		return err
	})
	return err
}

func (c checker) garbageCollection() {
	for _, v := range c.config.Storages {
		if c.config.packsBlindly(v) {
			c.warn(v.Pos, fmt.Errorf("a pack of storage %s removes the objects that only another database refers to; %s", quote(v.Name), blindPackHint))
		}
	}
}

// Modes of access(2).
const (
	accessSearch = 1
	accessWrite  = 2
	accessRead   = 4
)

// checkFile checks that a file of the given type can be written, and created or replaced. path may be empty.
func (c checker) checkFile(path string, kind fs.FileMode) error {
	if path == "" {
		return nil
	}
	switch info, err := os.Stat(path); {
	case err == nil && info.Mode().Type() != kind:
		return fmt.Errorf("%s exists, but is the wrong type of file", quote(path))
	case err == nil:
		if err := checkAccess(path, accessRead|accessWrite); err != nil {
			return err
		}
	case !errors.Is(err, fs.ErrPermission):
		if _, err := c.l.parsePath(path); err != nil {
			return err
		}
	}
	return checkAccess(filepath.Dir(path), accessWrite|accessSearch)
}

// checkDir checks that a directory can be written, or created with its parents. path may be empty.
func checkDir(path string) error {
	if path == "" {
		return nil
	}
	switch info, err := os.Stat(path); {
	case err != nil && filepath.Dir(path) != path:
		return checkDir(filepath.Dir(path))
	case err == nil && !info.IsDir():
		return fmt.Errorf("%s is not a directory", quote(path))
	}
	return checkAccess(path, accessWrite|accessSearch)
}

func checkAccess(path string, mode uint32) error {
	err := syscall.Access(path, mode)
	switch {
	case err == nil:
		return nil
	case mode&accessWrite != 0:
		return fmt.Errorf("cannot write to %s: %w", quote(path), err)
	}
	return fmt.Errorf("cannot read %s: %w", quote(path), err)
}
