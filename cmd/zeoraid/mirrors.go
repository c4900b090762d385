package main

// This file selects the mirrors of an admin command, by -mirror or -site.

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/nearest"
)

const siteUsage = "all mirrors of the <site> section `NAME`, instead of -mirror"

var errSiteAndMirror = errors.New("-site and -mirror cannot be combined")

// register registers the flags of a command that works on one mirror. It refuses a second -mirror; see [isSelector].
func (f *adminFlags) register(set *flag.FlagSet) {
	f.registerServer(set)
	set.Func("mirror", "`NAME` of the mirror, if the server has several", f.mirrorNames.Set)
}

// registerSeveral registers the flags of a command that can work on several mirrors.
func (f *adminFlags) registerSeveral(set *flag.FlagSet) {
	f.registerServer(set)
	set.Var(&f.mirrorNames, "mirror", "`NAME` of the mirror, if the server has several; may be repeated")
	set.Var(&f.siteNames, "site", siteUsage)
}

// mirror returns the value of -mirror if it has exactly one, or else "".
func (f *adminFlags) mirror() string {
	if len(f.mirrorNames) != 1 {
		return ""
	}
	return f.mirrorNames[0]
}

// namesMirrors reports whether the user has selected mirrors.
func (f *adminFlags) namesMirrors() bool {
	return len(f.mirrorNames) > 0 || len(f.siteNames) > 0
}

// only returns a copy of f that names just one mirror, so that suggested commands do so too.
func (f *adminFlags) only(mirror string) *adminFlags {
	one := *f
	one.mirrorNames, one.siteNames = nameList{mirror}, nil
	one.oneOfSeveral = true
	return &one
}

// selectMirrors returns the mirrors that -mirror or -site names, or the server's only one. It fails if any name is unknown.
func (f *adminFlags) selectMirrors(st *admin.Status) (selected []admin.Mirror, _ error) {
	names := namesOf(st.Mirrors)
	switch {
	case len(f.siteNames) > 0 && len(f.mirrorNames) > 0:
		return nil, errSiteAndMirror
	case len(names) == 0 && st.Cluster != nil:
		return nil, errors.New(noMirrorReason(st.Cluster))
	case len(names) == 0:
		return nil, errors.New("the server has no mirror")
	case !f.namesMirrors() && len(names) == 1:
		return st.Mirrors, nil
	case !f.namesMirrors():
		return nil, fmt.Errorf("the server has several mirrors, choose one with -mirror: %s", strings.Join(names, ", "))
	}
	for _, name := range f.mirrorNames {
		i := slices.Index(names, name)
		if i < 0 {
			available := strings.Join(nearest.First(name, names), ", ")
			return nil, fmt.Errorf("the server has no mirror %q; available mirrors: %s", name, available)
		}
		selected = append(selected, st.Mirrors[i])
	}
	for _, name := range f.siteNames {
		site := strings.ToLower(name) // as the configuration does with the names of sections
		if !slices.Contains(siteNamesOf(st.Mirrors), site) {
			return nil, unknownSite(name, siteNamesOf(st.Mirrors))
		}
		if len(mirrorsOfSite(selected, site)) == 0 {
			selected = append(selected, mirrorsOfSite(st.Mirrors, site)...)
		}
	}
	return selected, nil
}

// configuredMirrors returns the mirrors of the named sites, for a command that works without a server.
func configuredMirrors(cfg *config.Config, sites nameList) ([]string, error) {
	if len(sites) == 0 {
		return nil, nil
	}
	var st admin.Status
	siteMap := cfg.SiteMap()
	for _, s := range cfg.Storages {
		if _, ok := s.Kind.(*config.Mirror); ok {
			st.Mirrors = append(st.Mirrors, admin.Mirror{Name: s.Name, Site: siteMap.SiteOf(s.Name)})
		}
	}
	selected, err := (&adminFlags{siteNames: sites}).selectMirrors(&st)
	return namesOf(selected), err
}

// selectMirror is [adminFlags.selectMirrors] for a command that works on one mirror.
func (f *adminFlags) selectMirror(st *admin.Status) (*admin.Mirror, error) {
	selected, err := f.selectMirrors(st)
	if err != nil {
		return nil, err
	}
	return &selected[0], nil
}

// narrow reduces st to the mirrors that f names, if it names any. It fails if st has no mirror.
func (f *adminFlags) narrow(st *admin.Status) error {
	if !f.namesMirrors() && len(st.Mirrors) > 0 {
		return nil
	}
	selected, err := f.selectMirrors(st)
	if err == nil {
		st.Mirrors = selected
	}
	return err
}

// noSitesReason is why a status names no site.
const noSitesReason = "the server has no <site> section with a mirror"

func unknownSite(name string, known []string) error {
	if len(known) == 0 {
		return refusal("name the mirrors with -mirror instead", "cannot find site %q: %s", name, noSitesReason)
	}
	return fmt.Errorf("the server has no site %q; available sites: %s", name, strings.Join(nearest.First(name, known), ", "))
}

// refusal returns an error with a hint, for [env.reportUnknown].
func refusal(hint, format string, args ...any) error {
	return &admin.Failure{Kind: admin.KindInvalid, Text: fmt.Sprintf(format, args...), Hint: hint}
}

func namesOf(mirrors []admin.Mirror) (names []string) {
	for _, m := range mirrors {
		names = append(names, m.Name)
	}
	return names
}

func siteNamesOf(mirrors []admin.Mirror) (names []string) {
	for _, m := range mirrors {
		if m.Site != "" && !slices.Contains(names, m.Site) {
			names = append(names, m.Site)
		}
	}
	return names
}

// mirrorsOfSite returns the mirrors of a site. Those outside all sites count as the site "".
func mirrorsOfSite(mirrors []admin.Mirror, site string) []admin.Mirror {
	return slices.DeleteFunc(slices.Clone(mirrors), func(m admin.Mirror) bool { return m.Site != site })
}
