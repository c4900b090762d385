package config

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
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
	// Sites lists the changes to the <site> sections, which can be applied.
	Sites []string
	// Fixed lists the changes that cannot be applied while the server runs, each with the reason.
	Fixed []string
}

// Diff compares two configurations. A backend whose storage settings differ is replaced: it is reopened and
// resynced.
func Diff(old, new *Config) Difference {
	d := Difference{Sites: siteChanges(old.Sites, new.Sites)}
	fixed := func(what string, from, to any, why string) {
		if !reflect.DeepEqual(from, to) {
			d.Fixed = append(d.Fixed, what+": "+why)
		}
	}
	why := "changes require a restart"
	fixed("zeo", old.withoutHosts().Server, new.withoutHosts().Server,
		"changes to addresses, TLS and other server settings require a restart")
	fixed("eventlog", old.Log.sorted(), new.Log.sorted(), why)
	fixed("admin", old.withoutHosts().Admin, new.withoutHosts().Admin, why)
	fixed("runner", old.Runner, new.Runner, why)
	oldCluster, newCluster := d.compareHosts(old, new)
	if oldCluster != nil && newCluster != nil && !slices.Equal(oldCluster.Secrets, newCluster.Secrets) {
		why = "a changed secret file requires a restart"
	}
	fixed("cluster", oldCluster, newCluster, why)
	for _, field := range unexplained(old, new, &new.Server, &new.Log, &new.Admin, &new.Runner, &new.Cluster, &new.Storages, &new.Sites,
		&new.Path, &new.Warnings, &new.SharedAddress) { // the last three are not settings
		d.Fixed = append(d.Fixed, field+": changes require a restart")
	}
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

// sorted returns l with its destinations in a fixed order, for comparison.
func (l Log) sorted() Log {
	l.Files, l.Syslogs = sortedByText(l.Files), sortedByText(l.Syslogs)
	return l
}

func sortedByText[T any](all []T) []T {
	return slices.SortedFunc(slices.Values(all), func(a, b T) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
}

// unexplained returns the names of the fields in which two structs differ, except those that the caller
// has compared itself and passes as pointers into to. A reload refuses such a difference, so a new field
// cannot be ignored by mistake.
func unexplained(from, to any, compared ...any) (names []string) {
	if reflect.DeepEqual(from, to) {
		return nil
	}
	a, b := reflect.ValueOf(from).Elem(), reflect.ValueOf(to).Elem()
	for f, value := range b.Fields() {
		if !f.IsExported() { // such a struct can only be compared as a whole
			return []string{b.Type().Name()}
		}
		switch x, y := a.FieldByIndex(f.Index).Addr().Interface(), value.Addr().Interface(); {
		case slices.Contains(compared, y), reflect.DeepEqual(x, y):
		case f.Type.Kind() == reflect.Struct:
			for _, name := range unexplained(x, y, compared...) {
				names = append(names, f.Name+"."+name)
			}
		default:
			names = append(names, f.Name)
		}
	}
	return names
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
	from, ok := old.Kind.(*Mirror)
	to, both := new.Kind.(*Mirror)
	if !ok || !both {
		if !sameStorage(old, new) {
			d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: only a <raidstorage> can change while it is served", new.Name))
		}
		return
	}
	changes, fixed := compareMirrors(from, to, (*Mirror).keys)
	for _, key := range append(fixed, otherFields(old, new)...) {
		d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: changing %s requires a restart", new.Name, key))
	}
	switch {
	case len(changes) == 0:
	case d.Mirror != "" && d.Mirror != new.Name:
		d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: nothing was applied, because a reload changes only one mirror; edit and reload %s first, and then this one", new.Name, d.Mirror))
	default:
		d.Mirror, d.Changes = new.Name, changes
	}
}

// differsInPackGC reports whether m has the backend v, but with the other value of pack-gc.
func (m *Mirror) differsInPackGC(v Storage) bool {
	return slices.ContainsFunc(m.Members, func(old Storage) bool {
		return old.Name == v.Name && location(old) == location(v) && collectsGarbage(old) != collectsGarbage(v)
	})
}

// compareMirrors describes the differences that can be applied to a running mirror, and names the keys and
// fields of the others.
func compareMirrors(from, to *Mirror, keys func(*Mirror, *raidstorage.Config) []mirrorKey) (changes, fixed []string) {
	changes = sectionChanges(from, to)
	// UseUmask is reported as a change of <runner>, and Force applies only to a start.
	compared := []any{&to.Members, &to.Backups, &to.UseUmask, &to.Force, &to.PackGCSet, &to.CacheLowered}
	if from.PackGCSet != to.PackGCSet && len(changes) == 0 { // otherwise it is part of a backend's change
		changes = append(changes, map[bool]string{true: "pack-gc: set on all backends", false: "pack-gc: no longer set on all backends"}[to.PackGCSet])
	}
	if slices.ContainsFunc(to.Members, from.differsInPackGC) { // it would replace all backends at once
		fixed = append(fixed, "pack-gc")
	}
	before := keys(from, new(raidstorage.Config))
	for i, k := range keys(to, new(raidstorage.Config)) {
		compared = append(compared, k.field)
		switch {
		case k.text == before[i].text:
		case k.field == &to.CacheBytes && from.hasDefaultCache() && to.hasDefaultCache():
		case k.live:
			changes = append(changes, fmt.Sprintf("%s: %s instead of %s", k.name, k.text, before[i].text))
		default:
			fixed = append(fixed, k.name)
		}
	}
	if to.outgrowsOpenBackends(from) {
		changes = append(changes, "a longer timeout applies fully to ZEO backends and to the hosts of a cluster only after a restart")
	}
	if len(changes) == 0 && !slices.EqualFunc(from.Members, to.Members, func(a, b Storage) bool { return a.Name == b.Name }) {
		changes = []string{"order of backends"}
	}
	return changes, append(slices.Compact(fixed), unexplained(from, to, compared...)...)
}

// outgrowsOpenBackends reports whether a timeout exceeds the limit that a backend got when it was opened
// or exported: see clientOptions and withReadTimeout.
func (m *Mirror) outgrowsOpenBackends(from *Mirror) bool {
	calls := m.clientOptions("", nil).CallTimeout > from.clientOptions("", nil).CallTimeout
	reads := cmp.Or(m.Timeouts.Read, defaultReadTimeout) > cmp.Or(from.Timeouts.Read, defaultReadTimeout)
	return slices.ContainsFunc(from.Members, func(v Storage) bool {
		_, isClient := v.Kind.(*ZEOClient)
		return isClient && calls || v.Host != "" && (calls || reads)
	})
}

// sectionChanges describes the differences in the backups and backends of a mirror.
func sectionChanges(from, to *Mirror) []string {
	all := backupChanges(from.Backups, to.Backups)
	add := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	for _, v := range to.Members {
		i := indexOf(from.Members, v.Name)
		if i < 0 {
			add("add backend %s: %s", v.Name, describe(v))
			continue
		}
		was := from.Members[i]
		if same := sameStorage(was, v); !same && describe(v) == describe(was) {
			add("replace backend %s: %s, with other settings", v.Name, describe(v))
		} else if !same {
			add("replace backend %s: %s instead of %s", v.Name, describe(v), describe(was))
		}
		if was.Role != v.Role {
			add("role of backend %s: %v instead of %v", v.Name, v.Role, was.Role)
		}
		if was.Bandwidth != v.Bandwidth {
			add("bandwidth of backend %s: %d instead of %d bytes per second (0 is unlimited)", v.Name, v.Bandwidth, was.Bandwidth)
		}
	}
	for _, v := range from.Members {
		if indexOf(to.Members, v.Name) < 0 {
			add("remove backend %s: %s", v.Name, describe(v))
		}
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
// the file, their roles and bandwidths, the spelling of paths, and Force.
func sameStorage(a, b Storage) bool {
	if len(otherFields(a, b)) > 0 {
		return false
	}
	x, ok := a.Kind.(*Mirror)
	y, both := b.Kind.(*Mirror)
	if !ok || !both {
		return reflect.DeepEqual(withAbsolutePaths(a.Kind), withAbsolutePaths(b.Kind))
	}
	changes, fixed := compareMirrors(x, y, (*Mirror).keys)
	return len(changes)+len(fixed) == 0
}

// otherFields names the differing fields of two storages that have no comparison of their own.
func otherFields(a, b Storage) []string {
	return unexplained(&a, &b, &b.Kind, &b.Pos, &b.Role, &b.Bandwidth)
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
	logger = cmp.Or(logger, slog.New(slog.DiscardHandler))
	d := Diff(old, new)
	if len(d.Fixed) > 0 {
		return d, &storage.InvalidError{Op: "reload", Reason: strings.Join(d.Fixed, "; ")}
	}
	err := new.checkSites()
	if err == nil && d.Mirror != "" {
		err = o.reloadMirror(ctx, d.Mirror, old, new, logger.With("storage", d.Mirror), dryRun)
	}
	if err == nil && !dryRun && o.siblings != nil {
		o.siblings.Declare(new.SiteMap())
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
	backups, err := to.backupJobs()
	if err != nil {
		return err
	}
	if _, err := m.Plan(c); err != nil || dryRun {
		return to.explainRefusal(err, name, m, from, c)
	}
	if err := m.Change(ctx, c); err != nil {
		return err
	}
	if o.term == nil { // a host notes the backends that it exports, which change only by a restart
		new.noteServerDir(logger)
	}
	o.spools[name].configure(new, name)
	o.Monitors[name].SetLeastFree(to.LeastFree)
	o.Monitors[name].SetProgram(to.OnEvent)
	o.backups[name].Replace(backups)
	o.siblingsOf(new.Storages[indexOf(new.Storages, name)])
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
