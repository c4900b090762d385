package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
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
		if i := IndexOf(new.Storages, v.Name); i < 0 {
			d.Fixed = append(d.Fixed, fmt.Sprintf("storage %s: removing a storage requires a restart", v.Name))
		} else {
			d.compareStorage(v, new.Storages[i])
			d.compareExports(v, new.Storages[i], new.follows())
		}
	}
	for _, v := range new.Storages {
		if IndexOf(old.Storages, v.Name) < 0 {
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
		i := IndexOf(from.Members, v.Name)
		other := i < 0 || BackendIdentity(from.Members[i], "") != BackendIdentity(v, "")
		if v.Host != "" && (other && !agreed || !other && !SameStorage(from.Members[i], v)) {
			d.Fixed = append(d.Fixed, fmt.Sprintf("backend %s: the change requires a restart of host %s", v.Name, v.Host))
		}
	}
}

// IndexOf returns the index of the named storage, or -1.
func IndexOf(all []Storage, name string) int {
	return slices.IndexFunc(all, func(v Storage) bool { return v.Name == name })
}

// compareStorage compares two versions of a served storage.
func (d *Difference) compareStorage(old, new Storage) {
	from, ok := old.Kind.(*Mirror)
	to, both := new.Kind.(*Mirror)
	if !ok || !both {
		if !SameStorage(old, new) {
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
		return old.Name == v.Name && Location(old) == Location(v) && CollectsGarbage(old) != CollectsGarbage(v)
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
// or exported: see [CallTimeout], and withReadTimeout in package running.
func (m *Mirror) outgrowsOpenBackends(from *Mirror) bool {
	calls := CallTimeout(m) > CallTimeout(from)
	reads := cmp.Or(m.Timeouts.Read, DefaultReadTimeout) > cmp.Or(from.Timeouts.Read, DefaultReadTimeout)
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
		i := IndexOf(from.Members, v.Name)
		if i < 0 {
			add("add backend %s: %s", v.Name, Describe(v))
			continue
		}
		was := from.Members[i]
		if same := SameStorage(was, v); !same && Describe(v) == Describe(was) {
			add("replace backend %s: %s, with other settings", v.Name, Describe(v))
		} else if !same {
			add("replace backend %s: %s instead of %s", v.Name, Describe(v), Describe(was))
		}
		if was.Role != v.Role {
			add("role of backend %s: %v instead of %v", v.Name, v.Role, was.Role)
		}
		if was.Bandwidth != v.Bandwidth {
			add("bandwidth of backend %s: %d instead of %d bytes per second (0 is unlimited)", v.Name, v.Bandwidth, was.Bandwidth)
		}
	}
	for _, v := range from.Members {
		if IndexOf(to.Members, v.Name) < 0 {
			add("remove backend %s: %s", v.Name, Describe(v))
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

// SameStorage reports whether two storages have the same settings. It ignores their positions in
// the file, their roles and bandwidths, the spelling of paths, and Force.
func SameStorage(a, b Storage) bool {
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
