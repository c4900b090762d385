package daemon

// Every host repeats the checks of "zeoraid check", and announces what it finds. The leader turns the findings
// of all hosts into warnings (checks_report.go). The checks run in the file process, because any path that a
// configuration names may hang.
//
// The checks read a bucket only every 15 minutes, and when its settings change. On a standby that does not
// listen, they miss another program on the ZEO port. If they cannot read the configuration again, they cover only
// the state directory, the ZEO addresses, and the certificates and on-event program in use.

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// recheckInterval is the pause after a round with findings.
	recheckInterval = time.Second
	// checkTimeout outlasts the timeouts of single checks, which can name the disk that hangs.
	checkTimeout = 20 * time.Second
	// These limits keep a host's heartbeat small.
	maxFindingsOfAKind, maxFindingLength = 4, 800
)

// checkRequest is the input of [CheckTask].
type checkRequest struct {
	Path   string // of the configuration file, if there is one
	Server readiness.Server
}

// CheckTask returns the task for [fileproc.Serve], which runs one round of checks.
func CheckTask() fileproc.Task {
	var mu sync.Mutex // guards watch
	watch := readiness.NewWatch()
	return func(input string) (string, error) {
		var q checkRequest
		if err := json.Unmarshal([]byte(input), &q); err != nil {
			return "", err
		}
		mu.Lock()
		defer mu.Unlock()
		watch.Server = q.Server
		report, _ := config.Check(q.Path, config.Options{Host: q.Server.Host, Watch: watch}) // an error is a finding too
		if file := report.Config; file != nil {
			watch.Result.Findings = append(watch.Result.Findings, movedData(q.Server.Places, file)...)
			watch.Result.ReadOnly = file.Server.ReadOnly
		}
		output, err := json.Marshal(watch.Result)
		return string(output), err
	}
}

// runChecks keeps d.checked current until ctx is done. current returns the configuration in effect, and describe adds
// what depends on the server's role.
func (d *daemon) runChecks(ctx context.Context, current func() *config.Config, describe func(*readiness.Server)) {
	local, file := CheckTask(), d.checkedFile()
	interval := func() time.Duration {
		return limits.CheckTurn * time.Duration(limits.IdleTurns(len(current().Storages)))
	}
	d.repeatChecks(ctx, interval, func() func() (string, error) {
		q := checkRequest{file, readiness.Server{ChangedUser: d.changedUser, AdminFlag: d.AdminFlag, Loaded: maps.Clone(d.loaded)}}
		describe(&q.Server)
		input, _ := json.Marshal(q) // it has only plain values
		return func() (string, error) { return d.files.Run(string(input), local) }
	})
}

// checkedFile returns the configuration file, or "" if the file process could not read all that a start does.
func (d *daemon) checkedFile() string {
	paths := append(sharedFiles(d.Started), d.File)
	for _, b := range d.Started.Backups() {
		paths = append(paths, b.KeyFile, b.S3.CredentialsFile)
	}
	if slices.ContainsFunc(paths, fileproc.IsDescriptor) {
		return ""
	}
	return d.File
}

// repeatChecks runs the rounds that prepare returns. A round that hangs is abandoned, and no other starts
// until it has ended.
func (d *daemon) repeatChecks(ctx context.Context, interval func() time.Duration, prepare func() (round func() (string, error))) {
	defer d.checked.Store(nil)
	guard := diskguard.New("")
	var previous []readiness.Finding
	for pause := time.Duration(0); backoff.Sleep(ctx, pause) == nil; {
		var result readiness.Result
		output, err := diskguard.Call(ctx, guard, checkTimeout, prepare(), nil)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			err = json.Unmarshal([]byte(output), &result)
		}
		if err != nil {
			result = unfinished(d.checkResult(), err)
		}
		previous, result.Findings = result.Findings, confirmed(result.Findings, previous)
		for _, f := range result.Findings {
			if !slices.Contains(d.checkResult().Findings, f) {
				d.logger.Warn("check failed", "kind", f.Kind, "reason", f.Text)
			}
		}
		d.checked.Store(&result)
		pause = backoff.UntilTick(interval())
		if len(previous) > 0 {
			pause = recheckInterval
		}
	}
}

// unfinished returns the result of a round that has failed with err. The last findings still stand.
func unfinished(last readiness.Result, err error) readiness.Result {
	f := readiness.Finding{Topic: readiness.Topic{Kind: readiness.Hung}, Text: "the checks cannot run: " + err.Error()}
	if errtype.Is[*diskguard.HungError](err) {
		f.Text = "the checks do not finish, so a restart may hang too; check the disks of the configuration file and of the files that it names"
	}
	if !slices.Contains(last.Findings, f) {
		last.Findings = append(slices.Clone(last.Findings), f)
	}
	return last
}

// confirmed returns the findings whose topics the previous round had too. A single round may have seen a
// file while it was being replaced.
func confirmed(found, previous []readiness.Finding) (all []readiness.Finding) {
	count := make(map[string]int)
	for _, f := range found {
		lasts := slices.ContainsFunc(previous, func(p readiness.Finding) bool { return p.Topic == f.Topic })
		if lasts && count[f.Kind] < maxFindingsOfAKind {
			count[f.Kind]++
			f.Text = fmt.Sprintf("%.*s", maxFindingLength, plaintext.Line(f.Text))
			all = append(all, f)
		}
	}
	return all
}

// checkResult returns the latest result of this host.
func (d *daemon) checkResult() (result readiness.Result) {
	if latest := d.checked.Load(); latest != nil {
		result = *latest
	}
	return result
}

// describeStandalone implements the last argument of [daemon.runChecks].
func (s *standalone) describeStandalone(v *readiness.Server) {
	v.Records, v.Places = make(map[string]string), dataPlaces(s.current.Load())
	for name, dir := range s.openStateDirs() {
		v.StateFiles = append(v.StateFiles, filepath.Join(dir, "lock"))
		if record := running.Outline(s.opened.Mirrors[name]).Membership; record.Epoch > 0 {
			v.Records[name] = record.Mirror
		}
	}
	slices.Sort(v.StateFiles)
	s.current.Load().DescribeFiles(v)
	v.Sockets = socketPaths(s.Started)
}

func socketPaths(cfg *config.Config) (paths []string) {
	for _, a := range cfg.Server.Addresses {
		if abstract := a.Path != "" && a.Path[0] == '@'; a.Path != "" && !abstract {
			paths = append(paths, a.Path)
		}
	}
	return paths
}

// noteClusterSecrets records the secrets with which the host starts.
func (h *host) noteClusterSecrets() {
	c := h.Started.Cluster
	if c.Secrets != nil {
		h.loaded["secret-file"] = readiness.Digest(c.Secrets...)
	}
}

// runHostChecks is [daemon.runChecks] for the host of a cluster, in any role.
func (h *host) runHostChecks(ctx context.Context) {
	dir := h.Started.HostStateDir()
	h.runChecks(ctx, h.cfg.Load, func(v *readiness.Server) {
		exported := h.exported()
		v.Host, v.Names, v.ZEOHosts = h.name, h.addresses.Table(), h.zeoHosts()
		if password := h.etcdPassword(); password != "" {
			v.Loaded["etcd-password-file"] = readiness.Digest(password)
		}
		v.StateFiles = append(slices.Sorted(maps.Values(stateDirs(exported.served))), filepath.Join(dir, "lock"))
		if h.member != nil && h.member.Attached() {
			v.StateFiles = append(v.StateFiles, filepath.Join(dir, "etcd", "identity.json"), filepath.Join(dir, "etcd", "member"))
		}
		if cfg := h.cfg.Load(); !config.Agreed(cfg.Cluster).InForce() { // otherwise checkFile compares them
			v.Shared = cfg.Shared()
		}
		v.Places = dataPlaces(exported.served) // no reload changes how a host opens its backends
		h.cfg.Load().DescribeFiles(v)
		v.Election = readiness.Election(h.Started.Cluster.Name, h.Started.Cluster.Etcd.URLs)
		if h.turns.term.Load() == nil { // the leader's mirrors check its own backends
			v.BackendFaults = exported.faults(ctx)
		}
		if h.gateway.Serving() {
			v.Sockets = socketPaths(h.Started)
		}
	})
}

// fileGuards returns a guard for each file backend of this host, by MIRROR/NAME.
func fileGuards(cfg *config.Config) map[string]*diskguard.Guard {
	guards := make(map[string]*diskguard.Guard)
	for _, s := range cfg.Here() {
		m, ok := s.Kind.(*config.Mirror)
		if !ok {
			continue
		}
		for _, b := range m.Members {
			if file, ok := b.Kind.(*config.FileStorage); ok {
				guards[config.MemberName(s.Name, b.Name)] = diskguard.New(file.Path)
			}
		}
	}
	return guards
}

// faults finds the open backends whose files were removed, replaced or cut. The leader would notice that
// only at the next commit. It does notice a disk that hangs.
func (e *exportSet) faults(ctx context.Context) map[string]string {
	faults := make(map[string]string)
	for name, guard := range e.guards {
		backend, unchanged := e.byName[name].Hold()
		file, ok := backend.(storage.Checker)
		if !ok {
			continue
		}
		err := guard.Do(ctx, diskguard.OptionalTimeout, func() error { return file.Check(ctx) })
		inconclusive := errtype.Is[*diskguard.HungError](err) || !unchanged()
		if err != nil && !inconclusive {
			faults[name] = err.Error()
		}
	}
	return faults
}

// zeoHosts returns the IP addresses at which this host is to serve clients.
func (h *host) zeoHosts() (all []string) {
	for _, a := range h.Started.Server.Addresses {
		all = append(all, h.addresses.ListenHost(a.Host))
	}
	return all
}

// announcedChecks returns the field Checks of this host's announcement.
func (h *host) announcedChecks() string {
	result := h.checkResult()
	self, _ := h.Started.Cluster.This() // it succeeded at startup
	result.ReadOnly = (result.ReadOnly || h.Started.Server.ReadOnly) && !self.NeverLead
	result.StillWritable = result.ReadOnly && !h.Started.Server.ReadOnly
	result.Sites, result.OutOfService = sitesDigest(h.cfg.Load()), h.outOfService()
	for _, secret := range h.Started.Cluster.Secrets {
		result.Secrets = append(result.Secrets, readiness.Digest(secret))
	}
	text, _ := json.Marshal(result) // it has only plain values
	return string(text)
}
