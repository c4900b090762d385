package config

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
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
// current user cannot read, directories that it cannot write, addresses that the machine lacks, and certificates
// that expire. It creates and locks nothing and opens no connection, so a server may be running. In a cluster,
// it examines the backends of the local host.
//
// Check returns an [*Error] only if the file at path cannot be read.
func Check(path string, opts Options) (*Report, error) {
	return newLoader(opts).check(path, opts.Watch)
}

// check implements [Check]. watch is [Options.Watch].
func (l *loader) check(path string, watch *readiness.Watch) (*Report, error) {
	c := checker{watch: cmp.Or(watch, readiness.NewWatch()), running: watch != nil}
	c.watch.Result = readiness.Result{Archives: make(map[string]string)}
	l.disks, l.terse = &c.watch.Disks, c.running
	b, root, err := l.loadFile(path)
	if err != nil && !c.running {
		return nil, err
	}
	// A running server may have no file, or one that only root can read. Its own state is still checked.
	noFile := path == "" || l.denied && c.watch.Server.ChangedUser
	if noFile || err != nil {
		b, root, l.faults = &builder{l: l, config: new(Config)}, new(node), faults{}
		if !noFile {
			l.faults.add(Pos{}, err.Error(), "")
		}
	}
	c.builder, c.report = b, &Report{root: root}
	if len(l.faults.all) == 0 {
		c.report.Config = b.config
	}
	for _, row := range checks() {
		c.topic = readiness.Topic{Kind: row.kind}
		row.run(c)
	}
	r := c.report
	r.Errors = b.l.faults.sorted()
	r.Warnings = slices.DeleteFunc(b.warnings.sorted(), func(w Fault) bool { // Load only warns of some errors
		return slices.ContainsFunc(r.Errors, func(e Fault) bool { return e.Pos == w.Pos && e.Message == w.Message })
	})
	r.Warnings = slices.Compact(r.Warnings)
	return r, nil
}

type check struct {
	kind string // of its findings
	run  func(checker)
}

// checks is the table of checks, for "zeoraid check" and for a running server. The status shows what they
// report through [checker.fail] and [checker.risk].
func checks() []check {
	return []check{
		{readiness.Config, checker.settings}, // first, because it passes on the faults of Load
		{readiness.Config, checker.auxiliaryFiles},
		{readiness.Config, checker.programsInUse},
		{readiness.Config, checker.cluster},
		{readiness.Config, checker.garbageCollection},
		{readiness.Address, checker.addresses},
		{readiness.Certificate, checker.certificates},
		{readiness.Secret, checker.secrets},
		{readiness.State, checker.stateDirs},
		{readiness.Backend, checker.storages},
		{readiness.Backend, checker.startQuorums},
		{readiness.Backup, checker.backups},
	}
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
	report  *Report
	watch   *readiness.Watch
	running bool            // a server checks itself
	topic   readiness.Topic // of the findings
}

func (c checker) about(subject string) checker {
	c.topic.Subject = subject
	return c
}

// self returns the local host, if there is a cluster and the host is known.
func (c checker) self() (Host, bool) {
	if c.config.Cluster == nil {
		return Host{}, false
	}
	self, err := c.config.Cluster.This()
	return self, err == nil
}

func (c checker) neverLeads() bool {
	self, _ := c.self()
	return self.NeverLead
}

// reporter records err, if it is not nil, as an error or as a warning.
type reporter func(pos Pos, err error)

// fail reports what prevents a start.
func (c checker) fail(pos Pos, err error) {
	if err != nil {
		c.l.faults.add(pos, err.Error(), "")
		c.finding(startFails + c.display(pos, err))
	}
}

const startFails = "a restart would fail: "

// risk reports what lets the server start, but without a protection that it is configured to have.
func (c checker) risk(pos Pos, err error) {
	if err != nil {
		c.warn(pos, err)
		c.finding(c.display(pos, err))
	}
}

func (c checker) display(pos Pos, err error) string {
	f := Fault{Pos: pos, Message: err.Error()}
	if c.l.faults.secret[pos] {
		f.Message = redact(f.Message)
	}
	return f.String()
}

func (c checker) finding(text string) {
	if kind := c.topic.Kind; c.topic.Subject != "" && kind != readiness.Address {
		text = kind + " " + c.topic.Subject + ": " + text
	}
	if f := (readiness.Finding{Topic: c.topic, Text: text}); !slices.Contains(c.watch.Result.Findings, f) {
		c.watch.Result.Findings = append(c.watch.Result.Findings, f)
	}
}

// warn reports what is harmless or may be intended. The status omits it.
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

// unlessHung returns the result of check, or an error if the disk of path hangs. path may be empty.
func (c checker) unlessHung(path string, check func(path string) error) error {
	if path == "" {
		return nil
	}
	_, err := inspect(c, path, func() (any, error) { return nil, check(path) })
	return err
}

// inspect looks at a path that the databases do not need. A server waits longer for the disk than a command
// does, because a slow one must raise no alert.
func inspect[T any](c checker, path string, look func() (T, error)) (T, error) {
	if c.running {
		return tempdir.Call(c.l.disks, path+"/.", look, nil)
	}
	return tempdir.Optional(c.l.disks, path, look)
}

// needed is like unlessHung for a directory of the databases.
func (c checker) needed(dir string, check func() error) error {
	_, err := tempdir.Call(c.l.disks, dir+"/.", func() (any, error) { return nil, check() }, nil)
	return err
}

func isHung(err error) bool { return errtype.Is[*diskguard.HungError](err) }

func (c checker) settings() {
	for _, f := range c.l.faults.sorted() {
		c.finding(startFails + f.String())
	}
	// Resolving the links would leave a thread behind in each round while a disk hangs.
	if c.report.Config != nil && !c.running {
		if err := c.config.CheckBackupLinks(); err != nil {
			c.fail(c.config.Backups()[0].Pos, err)
		}
	}
}

// auxiliaryFiles checks the files that hold no data.
func (c checker) auxiliaryFiles() {
	cfg, zeo := c.config, c.report.Position("zeo", "")
	c.key(c.warn, zeo, "pid-filename", c.unlessHung(cfg.Server.PIDFile, func(path string) error { return c.checkFile(path, 0) }))
	for _, v := range withBackends(cfg.Here()) {
		if m, ok := v.Kind.(*Mirror); ok {
			c.key(c.warn, v.Pos, "temp-dir", c.unlessHung(m.TempDir, checkDir))
			if c.neverLeads() { // the leader sends the alerts
				continue
			}
			c.key(c.risk, v.Pos, "on-event", c.unlessHung(m.OnEvent, func(path string) error {
				_, err := c.l.parsePath(path) // Load has checked a program whose directory exists
				return err
			}))
		}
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
	if running := c.watch.Server.Election; running != "" && c.report.Config != nil && running != readiness.Election(v.Name, v.Etcd.URLs) {
		c.risk(pos, errors.New("the cluster's name or etcd differs from the running one; finish that change with a restart, or undo it"))
	}
	c.clusterExposure(v, pos)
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

func (c checker) garbageCollection() {
	for _, v := range c.config.Storages {
		if c.config.PacksBlindly(v) {
			c.warn(v.Pos, fmt.Errorf("a pack of storage %s removes the objects that only another database refers to; %s", quote(v.Name), BlindPackHint))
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
	if path == "" || syscall.Access(path+"/", accessWrite|accessSearch) == nil { // the slash requires a directory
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
