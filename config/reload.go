package config

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/autopack"
	"github.com/zeoraid/raidstorage/storage"
)

// Difference describes how a new configuration would change a running server, with one line of text per
// change.
type Difference struct {
	// Mirror is the name of the mirror that changes, empty if none does.
	Mirror string
	// Changes lists the changes that can be applied while the server runs: those to the mirror's backends,
	// quorums, read policy and timeouts.
	Changes []string
	// Hosts lists the changes to the hosts of a cluster. They can be applied if the new configuration
	// comes from [Config.Following].
	Hosts []string
	// Fixed lists the changes that cannot be applied while the server runs, each with the reason.
	Fixed []string
}

// Empty reports whether there are no changes.
func (d Difference) Empty() bool { return len(d.Changes)+len(d.Hosts)+len(d.Fixed) == 0 }

// Diff compares two configurations. A backend whose storage settings differ is replaced: it is reopened and
// resynced.
func Diff(old, new *Config) Difference {
	var d Difference
	fixed := func(what string, from, to any, why string) {
		if !reflect.DeepEqual(from, to) {
			d.Fixed = append(d.Fixed, what+": "+why)
		}
	}
	restart := "changes require a restart"
	fixed("zeo", old.Server, new.Server, "changes to addresses, TLS and other server settings require a restart")
	fixed("eventlog", old.Log, new.Log, restart)
	fixed("admin", old.Admin, new.Admin, restart)
	fixed("runner", old.Runner, new.Runner, restart)
	oldCluster, newCluster := d.compareHosts(old, new)
	if oldCluster != nil && newCluster != nil && !slices.Equal(oldCluster.Secrets, newCluster.Secrets) {
		restart = "a changed secret file requires a restart"
	}
	fixed("cluster", oldCluster, newCluster, restart)
	for _, v := range old.Storages {
		if i := indexOf(new.Storages, v.Name); i < 0 {
			d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: removing a storage requires a restart", v.Name))
		} else {
			d.compareStorage(v, new.Storages[i])
			d.compareExports(v, new.Storages[i], new.follows())
		}
	}
	for _, v := range new.Storages {
		if indexOf(old.Storages, v.Name) < 0 {
			d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: adding a storage requires a restart", v.Name))
		}
	}
	return d
}

// compareExports rejects changes that need a backend that its host does not export yet. For an agreed
// configuration, the leader checks what the hosts export, so only other settings of a backend remain.
func (d *Difference) compareExports(old, new Storage, agreed bool) {
	from, ok := old.Kind.(*Mirror)
	to, both := new.Kind.(*Mirror)
	if !ok || !both {
		return
	}
	for _, v := range to.Members {
		i := indexOf(from.Members, v.Name)
		other := i < 0 || identity(from.Members[i], "") != identity(v, "")
		if v.Host != "" && (other && !agreed || !other && !sameStorage(from.Members[i], v)) {
			d.Fixed = append(d.Fixed, fmt.Sprintf("backend %s: the change requires a restart of host %s", v.Name, v.Host))
		}
	}
}

func indexOf(all []Storage, name string) int {
	return slices.IndexFunc(all, func(v Storage) bool { return v.Name == name })
}

// compareStorage compares two versions of a served storage.
func (d *Difference) compareStorage(old, new Storage) {
	if sameStorage(old, new) {
		return
	}
	from, ok := old.Kind.(*Mirror)
	to, both := new.Kind.(*Mirror)
	if !ok || !both {
		d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: only a <raidstorage> can change while it is served", new.Name))
		return
	}
	before := len(d.Fixed)
	fixed := func(key string, differs bool) {
		if differs {
			d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: changing %s requires a restart", new.Name, key))
		}
	}
	fixed("state-dir", absoluteOrEmpty(from.StateDir) != absoluteOrEmpty(to.StateDir))
	fixed("temp-dir", absoluteOrEmpty(from.TempDir) != absoluteOrEmpty(to.TempDir))
	fixed("auto-recover", from.AutoRecover != to.AutoRecover)
	fixed("spare-after", from.SpareAfter != to.SpareAfter)
	fixed("catch-up-ratio", from.CatchUp.Ratio != to.CatchUp.Ratio || from.CatchUp.Off != to.CatchUp.Off)
	fixed("catch-up-max-delay", from.CatchUp.MaxDelay != to.CatchUp.MaxDelay)
	fixed("scrub-interval", from.Scrub.Interval != to.Scrub.Interval)
	fixed("scrub-repair", from.Scrub.Repair != to.Scrub.Repair)
	fixed("scrub-rate", from.Scrub.BytesPerSecond != to.Scrub.BytesPerSecond)
	fixed("pack-compare-rate", from.CompareBytesPerSecond != to.CompareBytesPerSecond)
	changes := mirrorChanges(from, to)
	if len(changes) == 0 && len(d.Fixed) == before {
		changes = []string{"order of backends"}
	}
	switch {
	case len(changes) == 0:
	case d.Mirror != "" && d.Mirror != new.Name:
		d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: change %s first; one mirror is changed at a time, so that a failure leaves everything as it was", new.Name, d.Mirror))
	default:
		d.Mirror, d.Changes = new.Name, changes
	}
}

// mirrorChanges lists the differences that can be applied to a running mirror.
func mirrorChanges(from, to *Mirror) []string {
	all := backupChanges(from.Backups, to.Backups)
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	for _, v := range to.Members {
		i := indexOf(from.Members, v.Name)
		switch {
		case i < 0:
			add("add backend %s: %s", v.Name, describe(v))
		case !sameStorage(from.Members[i], v):
			add("replace backend %s: %s instead of %s", v.Name, describe(v), describe(from.Members[i]))
		}
		if i < 0 {
			continue
		}
		if was := from.Members[i]; was.Role != v.Role {
			add("role of backend %s: %v instead of %v", v.Name, v.Role, was.Role)
		}
		if was := from.Members[i]; was.Bandwidth != v.Bandwidth {
			add("bandwidth of backend %s: %d instead of %d bytes per second (0 is unlimited)", v.Name, v.Bandwidth, was.Bandwidth)
		}
	}
	for _, v := range from.Members {
		if indexOf(to.Members, v.Name) < 0 {
			add("remove backend %s: %s", v.Name, describe(v))
		}
	}
	setting := func(key, from, to string) {
		if from != to {
			add("%s: %s instead of %s", key, to, from)
		}
	}
	quorum := func(n int) string {
		if n == 0 {
			return "the default"
		}
		return strconv.Itoa(n)
	}
	setting("write-quorum", quorum(from.WriteQuorum), quorum(to.WriteQuorum))
	setting("start-quorum", quorum(from.StartQuorum), quorum(to.StartQuorum))
	setting("read-policy", from.ReadPolicy.String(), to.ReadPolicy.String())
	duration := func(d time.Duration) string {
		if d == 0 {
			return "the default"
		}
		return d.String()
	}
	setting("free-space-warning", formatThreshold(from.LeastFree), formatThreshold(to.LeastFree))
	setting("on-event", cmp.Or(from.OnEvent, "none"), cmp.Or(to.OnEvent, "none"))
	setting("pack-schedule", from.PackSchedule.String(), to.PackSchedule.String())
	setting("pack-timeout", duration(from.Timeouts.Pack), duration(to.Timeouts.Pack))
	others := from.Timeouts
	if others.Pack = to.Timeouts.Pack; others != to.Timeouts {
		add("timeouts: open %v, vote %v, finish %v, read %v; 0s is the default", to.Timeouts.Open, to.Timeouts.Vote, to.Timeouts.Finish, to.Timeouts.Read)
	}
	return all
}

func formatThreshold(bytes int64) string {
	switch {
	case bytes < 0:
		return "off"
	case bytes == 0:
		return "the default"
	}
	return fmt.Sprintf("%d bytes", bytes)
}

// sameStorage reports whether two storages have the same settings. It ignores their positions in
// the file, the spelling of paths, and Force.
func sameStorage(a, b Storage) bool {
	x, ok := a.Kind.(*Mirror)
	y, both := b.Kind.(*Mirror)
	if !ok || !both {
		return a.Name == b.Name && a.Host == b.Host && reflect.DeepEqual(withAbsolutePaths(a.Kind), withAbsolutePaths(b.Kind))
	}
	p, q := *x, *y
	p.StateDir, q.StateDir, p.TempDir, q.TempDir = absoluteOrEmpty(x.StateDir), absoluteOrEmpty(y.StateDir), absoluteOrEmpty(x.TempDir), absoluteOrEmpty(y.TempDir)
	p.UseUmask = q.UseUmask // reported as a change of <runner>
	p.Force, q.Force, p.Members, q.Members = nil, nil, nil, nil
	p.Backups, q.Backups = nil, nil
	p.PackSchedule, q.PackSchedule = autopack.Schedule{}, autopack.Schedule{} // time zones have caches
	if len(backupChanges(x.Backups, y.Backups)) > 0 || x.PackSchedule.String() != y.PackSchedule.String() {
		return false
	}
	return a.Name == b.Name && reflect.DeepEqual(p, q) && slices.EqualFunc(x.Members, y.Members, func(a, b Storage) bool {
		return sameStorage(a, b) && a.Role == b.Role && a.Bandwidth == b.Bandwidth
	})
}

// withAbsolutePaths returns k with absolute file paths, for comparison.
func withAbsolutePaths(k Kind) Kind {
	f, ok := k.(*FileStorage)
	if !ok {
		return k
	}
	v := *f
	v.Path, v.BlobDir = absoluteOrEmpty(f.Path), absoluteOrEmpty(f.BlobDir)
	v.UseUmask = false // reported as a change of <runner>
	return &v
}

func absoluteOrEmpty(path string) string {
	if path == "" {
		return ""
	}
	return absolute(path)
}

// Reload applies the configuration new to the mirrors of o. old is the configuration that they currently
// use. Either all changes are applied or none is. If dryRun is set, Reload only checks them. It always
// returns the difference.
//
// Reload returns a [*storage.InvalidError] that lists the changes that cannot be applied to a running
// server. Other errors come from [raidstorage.Mirror.Change], which does not wait for a running pack,
// resync or verification.
func (o *Opened) Reload(ctx context.Context, old, new *Config, logger *slog.Logger, dryRun bool) (Difference, error) {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	d := Diff(old, new)
	if len(d.Fixed) > 0 {
		return d, &storage.InvalidError{Op: "reload", Reason: strings.Join(d.Fixed, "; ")}
	}
	var err error
	if d.Mirror != "" {
		err = o.reloadMirror(ctx, d.Mirror, old, new, logger.With("storage", d.Mirror), dryRun)
	}
	if err == nil && !dryRun && o.term != nil {
		o.backends.setHosts(new.Cluster.Hosts)
	}
	return d, err
}

func (o *Opened) reloadMirror(ctx context.Context, name string, old, new *Config, logger *slog.Logger, dryRun bool) error {
	m := o.Mirrors[name]
	from, isMirror := old.Storages[indexOf(old.Storages, name)].Kind.(*Mirror)
	to, both := new.Storages[indexOf(new.Storages, name)].Kind.(*Mirror)
	if m == nil || !isMirror || !both {
		return &storage.InvalidError{Op: "reload", Reason: "mirror " + name + " was not opened"}
	}
	var cfg raidstorage.Config
	var err error
	if o.term != nil {
		cfg, err = new.termBackends(o, to, name, logger)
	} else {
		cfg, err = to.config(name, logger)
	}
	if err != nil {
		return err
	}
	c := to.change(from, cfg)
	if err := new.checkBackupLinks(); err != nil {
		return err
	}
	if err := to.PackSchedule.Validate(); err != nil {
		return err
	}
	backups, err := newBackupRunners(to.Backups)
	if err != nil {
		return err
	}
	if _, err := m.Plan(c); err != nil || dryRun {
		return err
	}
	if err := m.Change(ctx, c); err != nil {
		return err
	}
	o.Monitors[name].SetLeastFree(to.LeastFree)
	o.Monitors[name].SetProgram(to.OnEvent)
	o.backups[name].replace(backups, to)
	return o.Schedulers[name].Set(to.PackSchedule)
}

// change returns the change that turns the mirror from into m, whose configuration is cfg.
func (m *Mirror) change(from *Mirror, cfg raidstorage.Config) raidstorage.Change {
	c := raidstorage.Change{Backends: cfg.Backends, WriteQuorum: cfg.WriteQuorum, StartQuorum: cfg.StartQuorum,
		CountStale: m.countsStale(), ReadPolicy: cfg.ReadPolicy, Timeouts: cfg.Timeouts, NoWait: true}
	// These resources stay in use until the backends of both configurations have been replaced.
	var used []string
	for _, v := range from.Members {
		if indexOf(m.Members, v.Name) >= 0 {
			used = append(used, exclusiveResources(v)...)
		}
	}
	for i, v := range m.Members {
		k := indexOf(from.Members, v.Name)
		switch {
		case k < 0:
		case sameStorage(from.Members[k], v):
			c.Backends[i].Open = nil // keep the open storage
		case v.Host != "", // a host exports one storage under each name
			slices.ContainsFunc(exclusiveResources(v), func(place string) bool { return slices.Contains(used, place) }):
			c.InPlace = append(c.InPlace, v.Name)
		}
	}
	return c
}
