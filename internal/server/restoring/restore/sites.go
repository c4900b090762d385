package restore

import (
	"slices"
)

// site is a group of mirrors that one transaction may write to. The mirrors outside all <site> sections form one site.
type site struct {
	mirrors   []*Mirror
	isAligned bool // all mirrors end at a consistent point, which has accounted for all references
	// jointCommand restores the timelines that several of the mirrors have left at once, or is "". jointHost is the host
	// to run it on.
	jointCommand, jointHost string
	isInClosing             bool // Plan.Closing has jointCommand
}

// groupMirrors sets Plan.sites and Mirror.site.
func (p *Plan) groupMirrors() {
	p.siteMap = p.Config.SiteMap()
	p.sites = nil
	for _, group := range p.siteMap.Groups(namesOf(p.Mirrors)) {
		s := new(site)
		for _, name := range group {
			m := p.mirror(name)
			m.site = s
			s.mirrors = append(s.mirrors, m)
		}
		p.sites = append(p.sites, s)
	}
}

func (s *site) hasMirror(matches func(*Mirror) bool) bool {
	return slices.ContainsFunc(s.mirrors, matches)
}

func namesOf(mirrors []*Mirror) (names []string) {
	for _, m := range mirrors {
		names = append(names, m.Name)
	}
	return names
}

// relatedStorages returns the storages, mirrored or not, that may refer to m or be referred to by it.
func (p *Plan) relatedStorages(m *Mirror) (names []string) {
	for _, v := range p.Config.Storages {
		if p.siteMap.Related(m.Name, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// concerns reports whether a storage may be in the site of a mirror that the plan changes.
func (p *Plan) concerns(name string) bool {
	return p.siteMap.Concerns(name, namesOf(filter(p.restored(), func(m *Mirror) bool { return !m.isSpared() })))
}

// ignores reports whether the request is only for sites that do not include m, and can be applied without opening m. That
// is never so in a cluster, which opens all mirrors again, or with an earlier decision, which may include m.
func (p *Plan) ignores(m *Mirror) bool {
	isForOtherSites := len(p.Only) > 0 && !p.siteMap.Concerns(m.Name, p.Only)
	return isForOtherSites && p.Config.Cluster == nil && p.Earlier == nil
}

// flagsFor returns the flags that repeat the request for only the given mirrors.
func (p *Plan) flagsFor(mirrors []*Mirror) (flags []string) {
	for i := 0; i < len(p.Flags); i++ {
		if flag := p.Flags[i]; flag == "-mirror" || flag == "-from" {
			i++
		} else {
			flags = append(flags, flag)
		}
	}
	for _, m := range mirrors {
		flags = append(flags, "-mirror", m.Name)
		if m.chosenByName {
			flags = append(flags, "-from", m.fromArgument(m.firstChoice()))
		}
	}
	return flags
}

// offerOtherSites returns the advice to repeat the request without the site of m, or "" if it restores no other site.
func (p *Plan) offerOtherSites(m *Mirror) string {
	others := filter(p.restored(), func(other *Mirror) bool { return other != m && !p.siteMap.Related(m.Name, other.Name) })
	if len(others) == 0 {
		return ""
	}
	return "to restore the other sites without that of mirror " + m.Name + ", run: " + Command(p.Config, p.flagsFor(others)...)
}
