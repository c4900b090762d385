package restore

import "slices"

// site is the mirrors that one transaction may write to. Those outside all <site> sections form one.
type site struct {
	mirrors []*Mirror
	aligned bool // they all end at a consistent point, which has accounted for all references
	// together is the command for the timelines that several of them have left at once, or "".
	together, togetherHost string
	closes                 bool // Plan.Closing has that command
}

// groupMirrors sets Plan.sites and Mirror.site.
func (p *Plan) groupMirrors() {
	p.siteMap, p.sites = p.Config.SiteMap(), nil
	for _, group := range p.siteMap.Groups(namesOf(p.Mirrors)) {
		s := new(site)
		for _, name := range group {
			m := p.mirror(name)
			m.site, s.mirrors = s, append(s.mirrors, m)
		}
		p.sites = append(p.sites, s)
	}
}

func (s *site) has(matches func(*Mirror) bool) bool { return slices.ContainsFunc(s.mirrors, matches) }

func namesOf(mirrors []*Mirror) (names []string) {
	for _, m := range mirrors {
		names = append(names, m.Name)
	}
	return names
}

// related returns the storages, mirrored or not, that may refer to m or be referred to by it.
func (p *Plan) related(m *Mirror) (names []string) {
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

// ignores reports whether the request is for other sites than that of m, and can be applied without opening m. A
// cluster opens all mirrors again, and an earlier decision may include m.
func (p *Plan) ignores(m *Mirror) bool {
	return len(p.Only) > 0 && !p.siteMap.Concerns(m.Name, p.Only) && p.Config.Cluster == nil && p.Earlier == nil
}
