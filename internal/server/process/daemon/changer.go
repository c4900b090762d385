package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/storage"
)

// settleRetry is the pause after a failure to raise a quorum, as during a pack.
const settleRetry = 30 * time.Second

// changer changes the configuration during one term.
type changer struct {
	*host
	tenure *cluster.Tenure
	opened *running.Opened
	mu     sync.Mutex                    // held for a whole change
	next   atomic.Pointer[config.Config] // a file with other mirrors, for which the term is ending
}

const hintLeaderChanges = "to remove or change the leader, first run: zeoraid switchover"

// adminConfig returns the admin API's configuration for the term's service.
func (c *changer) adminConfig(s *service) admin.Config {
	cfg := s.adminConfig(c.apply)
	reload := cfg.Reload
	cfg.Reload = func(ctx context.Context, dryRun bool) ([]string, error) {
		lines, err := reload(ctx, dryRun)
		// A file without the local host does not even load.
		if faults, ok := errors.AsType[*config.Error](err); ok && slices.Contains(faults.UnknownHosts, c.name) {
			err = fmt.Errorf("%w; %s", err, hintLeaderChanges)
		}
		if err == nil {
			lines = append(lines, c.passwordChange()...)
		}
		if err == nil && c.next.Load() != nil {
			err = &cluster.PendingError{Await: c.awaitNextTerm}
		}
		return lines, err
	}
	return cfg
}

// apply implements applyFunc.
func (c *changer) apply(ctx context.Context, file *config.Config, dryRun bool) ([]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	have := c.cfg.Load()
	if file.Cluster == nil {
		_, err := c.opened.Reload(ctx, have, file, c.logger, true) // refuses it
		return nil, err
	}
	if c.next.Load() != nil {
		return nil, refuseReload("another change of the databases is taking effect; repeat the reload")
	}
	if !changedDatabases(have, file).isEmpty() {
		return c.changeDatabases(ctx, file, dryRun)
	}
	agreed, changed := config.Agreed(have.Cluster).InForce(), differingSettings(have.Shared(), file.Shared())
	if len(changed) == 0 {
		if agreed { // also in a dry run, after which the command stops
			c.runner.SetBaseline(have.Shared())
		}
		return c.reload(ctx, have, file, dryRun)
	}
	if reverted := c.reverted(have, file); agreed && len(reverted) > 0 {
		return nil, &storage.InvalidError{Op: "reload", Reason: fmt.Sprintf("the file of the leader, host %s, is outdated and would undo the last change of %s; "+
			"install the current file there, and run zeoraid reload before you edit it again; the agreed settings are %s",
			c.name, strings.Join(reverted, ", "), describeSettings(have.Shared(), reverted))}
	}
	// Hosts can follow such a change by reading their own files. It starts no agreement, which would
	// make later restarts ignore the files. Between the changes of two mirrors, however, no file would match.
	byFile := !needsRestart(have, file) && len(have.ChangedMirrors(file)) <= 1
	if byFile && !agreed {
		return c.reload(ctx, have, file, dryRun)
	}
	if err := c.checkHosts(have, file); err != nil {
		return nil, &storage.InvalidError{Op: "reload", Reason: err.Error()}
	}
	lines, err := c.changeAll(ctx, have, file, dryRun)
	if err == nil && len(lines) == 0 { // the file now states an interim quorum
		lines = changed
	}
	return lines, err
}

// reload applies file without changing the agreed configuration.
func (c *changer) reload(ctx context.Context, have, file *config.Config, dryRun bool) ([]string, error) {
	cfg, err := file.Following(config.Agreed(have.Cluster))
	if err != nil {
		return nil, err
	}
	lines, err := reloadMirrors(ctx, c.opened, have, cfg, c.logger, dryRun, c.useFile)
	if err == nil && !dryRun {
		c.useFile(file)
	}
	return lines, err
}

// changeAll applies file, with one version of the agreed configuration for each mirror that changes.
func (c *changer) changeAll(ctx context.Context, have, file *config.Config, dryRun bool) ([]string, error) {
	rest, err := file.Following(config.Agreed(have.Cluster))
	if err != nil {
		return nil, err
	}
	mirrors, hosts := append(have.ChangedMirrors(file), editedMirrors(have, rest)...), c.HostNames()
	slices.Sort(mirrors)
	lines, err := inSteps(slices.Compact(mirrors), dryRun, func(mirror string, postponed []string, dryRun bool) ([]string, error) {
		goal := ""
		if len(postponed) > 0 {
			goal = goalOf(file)
		}
		return c.step(ctx, mirror, have.Postponing(file, postponed), goal, dryRun)
	})
	for _, name := range hosts {
		if line := "remove host " + name; file.Requires(name) == nil && !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return lines, err
}

// step applies file, which differs from the configuration in effect in no mirror but the named one. goal is
// empty in the last step of a reload.
func (c *changer) step(ctx context.Context, mirror string, file *config.Config, goal string, dryRun bool) ([]string, error) {
	have := c.cfg.Load()
	next, err := have.Propose(file, c.inSync(mirror))
	if err != nil {
		return nil, err
	}
	d, err := c.change(ctx, have, file, withGoal(next, goal), dryRun)
	if d.Mirror != "" && next.Config != file.Digest() {
		d.Changes = append(d.Changes, "write-quorum rises to the default when the added backends are in sync")
	}
	return differenceLines(d), err
}

// reverted returns the agreed settings that have changed since this host's file was last up to
// date, and that file does not have (rule H19).
func (c *changer) reverted(have, file *config.Config) []string {
	if storedGoal(config.Agreed(have.Cluster)) == goalOf(file) {
		return nil
	}
	base, agreed, wanted := c.runner.Baseline(), have.Shared(), file.Shared()
	if base == nil {
		base = c.Started.Shared()
	}
	return slices.DeleteFunc(differingSettings(base, agreed), func(name string) bool { return wanted[name] == agreed[name] })
}

// describeSettings lists the named settings, so that an operator can rewrite a file that was lost with
// its hosts.
func describeSettings(settings map[string]string, names []string) string {
	var all []string
	for _, name := range names {
		all = append(all, name+": "+cmp.Or(settings[name], "removed"))
	}
	return strings.Join(all, ", ")
}

// checkHosts returns an error if a running host cannot follow the change from have to file.
func (c *changer) checkHosts(have, file *config.Config) error {
	if err := c.checkMember(file); err != nil {
		if mirror := gainsBlobs(have, file); mirror != "" {
			return fmt.Errorf("storage %s: the first blob-dir requires a restart of all hosts at once; while the mirrors are optimal, "+
				"stop the hosts, host %s last, start them with the new file, and run on host %[2]s: zeoraid switchover -force", mirror, c.name)
		}
		return fmt.Errorf("%w; %s", err, hintLeaderChanges)
	}
	for _, v := range c.runner.Status().Hosts {
		required := file.Requires(v.Name)
		switch {
		case required == nil:
		case config.Agreed(have.Cluster).InForce() && slices.Equal(required, have.Requires(v.Name)):
		default:
			if err := checkHost(file, v.Name, v.Provides); err != nil {
				return fmt.Errorf("%w; restart it with the new file first", err)
			}
		}
	}
	return nil
}

// gainsBlobs returns a mirror whose files get their first blob directories, or "". That cannot be done host by
// host, because all file backends need one or none.
func gainsBlobs(have, file *config.Config) string {
	blobless := make(map[string]bool) // by MIRROR/BACKEND
	for _, cfg := range []*config.Config{have, file} {
		for _, s := range cfg.Storages {
			for _, v := range s.Kind.(*config.Mirror).Members { // a cluster has only mirrors
				f, isFile := v.Kind.(*config.FileStorage)
				name := config.MemberName(s.Name, v.Name)
				if isFile && f.BlobDir != "" && blobless[name] {
					return s.Name
				}
				blobless[name] = isFile && f.BlobDir == ""
			}
		}
	}
	return ""
}

// inSync returns the argument of [config.Config.Propose] with which only the named mirror's quorum can rise.
func (c *changer) inSync(mirror string) func(string) int {
	return func(name string) int {
		m := c.opened.Mirrors[name]
		if m == nil || name != mirror {
			return 0
		}
		record := m.Status().Membership
		if record.Interim { // an agreed interim quorum would override the mirror's own (rule O11)
			return math.MaxInt
		}
		return len(record.InSync)
	}
}

// change puts next into effect, together with the other settings of file.
func (c *changer) change(ctx context.Context, have, file *config.Config, next *cluster.Agreed, dryRun bool) (d config.Difference, err error) {
	current := config.Agreed(have.Cluster)
	if !current.InForce() {
		if current, err = have.Propose(have, c.inSync("")); err != nil {
			return d, err
		}
		current = withGoal(current, cmp.Or(storedGoal(next), goalOf(file)))
		next = current.Next(next.Config, next.Data)
	}
	from, fromErr := have.Following(current)
	to, toErr := file.Following(next)
	if err := errors.Join(fromErr, toErr); err != nil {
		return d, err
	}
	if d, err = c.opened.Reload(ctx, from, to, c.logger, true); err != nil || dryRun {
		return d, err
	}
	applied := false
	err = c.tenure.Change(ctx, current, next, func() error {
		if _, err := c.opened.Reload(ctx, from, to, c.logger, false); err != nil {
			return err
		}
		applied = true
		return nil
	})
	if applied {
		if file != have {
			c.useFile(file)
		}
		for _, v := range c.runner.Status().Hosts { // their addresses may have changed
			for _, backend := range v.Lends {
				c.opened.Retry(backend)
			}
		}
		if file != have {
			c.runner.SetBaseline(to.Shared())
		}
	}
	return d, err
}

// settle raises interim write quorums as soon as enough backends are in sync, until ctx is done.
func (c *changer) settle(ctx context.Context) {
	var failed time.Time
	poll(ctx, hostPollInterval, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		have := c.cfg.Load()
		if !config.Agreed(have.Cluster).InForce() || time.Since(failed) < settleRetry {
			return
		}
		for mirror := range c.opened.Mirrors { // one at a time, like any change
			next, err := have.Propose(have, c.inSync(mirror))
			if err != nil || next.Config == have.Digest() {
				continue
			}
			if _, err := c.change(ctx, have, have, withGoal(next, storedGoal(config.Agreed(have.Cluster))), false); err != nil && ctx.Err() == nil {
				failed = time.Now()
				c.logger.Warn("cannot raise the write quorum yet", "storage", mirror, "err", err)
			}
			return
		}
	})
}
