package sites

import (
	"fmt"
	"slices"
	"strings"
)

// Blockage is the part of a server that keeps the rest from starting.
type Blockage struct {
	Sites    []string // the declared ones
	Storages []string // all of those sites, and the failed ones outside any site
	Others   []string // the storages that could be served without them
	// Separate means that by the declarations, some of the Others have nothing to do with the Storages.
	Separate bool
}

// Blockage returns what must leave the configuration together with the failed storages.
func (m *Map) Blockage(failed []string) (b Blockage) {
	for _, name := range m.storages {
		site := m.sites[name]
		sharesSite := site != nil && slices.ContainsFunc(failed, func(f string) bool { return m.sites[f] == site })
		if !sharesSite && !slices.Contains(failed, name) {
			b.Others, b.Separate = append(b.Others, name), b.Separate || !m.Concerns(name, failed)
			continue
		}
		b.Storages = append(b.Storages, name)
		if site != nil && !slices.Contains(b.Sites, site.Name) {
			b.Sites = append(b.Sites, site.Name)
		}
	}
	return b
}

// Advice returns the way to serve the other storages that loses nothing, or "" if there are none.
func (b Blockage) Advice(cluster bool) string {
	if len(b.Others) == 0 || len(b.Storages) == 0 {
		return ""
	}
	what := listed("storage", b.Storages)
	if len(b.Sites) > 0 {
		what = fmt.Sprintf("%s (<site> and %s)", listed("site", b.Sites), what)
	}
	where := "the configuration file for now, and start the server again"
	if cluster {
		where = "the configuration files of all hosts for now, stop all hosts, and start them again " +
			`(if "zeoraid check" prints an mv command on a host, run that before the start)`
	}
	text := fmt.Sprintf("to serve %s meanwhile, take %s out of %s; that loses nothing; "+
		`put the sections back in the same way when the disks have returned, or before you run "zeoraid restore"`, listed("storage", b.Others), what, where)
	if !b.Separate {
		text += "; a site that mounts a missing database may not work"
	}
	return text
}

func listed(noun string, names []string) string {
	if len(names) > 1 {
		noun += "s"
	}
	return noun + " " + strings.Join(names, ", ")
}
