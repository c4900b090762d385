package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/storage"
)

// declaredSites returns the sites of the server.
func (s *Server) declaredSites() *sites.Map {
	for _, e := range s.entries() {
		if others := siblings.Of(e.mirror); others != nil && others.Sites() != nil {
			return others.Sites()
		}
	}
	return sites.New(s.mirrorNames(), nil)
}

// rewindAll returns the mirrors of each site to one consistent point (rule O12).
func (s *Server) rewindAll(ctx context.Context, j *job, opts past.RewindOptions) error {
	ends, err := s.rewindPoint(ctx, j)
	if err != nil {
		return err
	}
	j.warnings = append(j.warnings, s.omittedWarnings(slices.Collect(maps.Keys(ends))...)...)
	mirrors := make(map[string]past.Mirror)
	for name, e := range s.entries() {
		if ends[name] != 0 { // an empty mirror has nothing to revert
			mirrors[name] = past.MirrorOf(e.mirror)
		}
	}
	reports, err := past.RewindAll(ctx, mirrors, ends, opts)
	if err != nil {
		return err
	}
	j.rewinds = make(map[string]*Rewind)
	for name, report := range reports {
		j.rewinds[name] = rewindOf(report)
	}
	return nil
}

// rewindPoint returns the transaction to which each mirror returns, and adds the warnings to j.
func (s *Server) rewindPoint(ctx context.Context, j *job) (points.Point, error) {
	if j.request.Point != "" {
		return s.exactPoint(ctx, j.request.Point)
	}
	all, declared := make(points.Point), s.declaredSites()
	mirrors := slices.DeleteFunc(s.mirrorNames(), func(name string) bool {
		return j.request.SiteOnly && !declared.Together(name, j.key.mirror)
	})
	for _, names := range declared.Groups(mirrors) {
		ends, warnings, err := s.sitePoint(ctx, names, storage.TID(j.request.Through))
		if err != nil {
			return nil, err
		}
		maps.Copy(all, ends)
		j.warnings = slices.Compact(append(j.warnings, warnings...))
	}
	if warning := declared.SplitWarning(mirrors); warning != "" {
		j.warnings = append(j.warnings, warning)
	}
	return all, nil
}

// sitePoint returns the consistent point of one site's mirrors at a time.
func (s *Server) sitePoint(ctx context.Context, names []string, at storage.TID) (_ points.Point, warnings []string, _ error) {
	// While tids are ahead of the clock, each mirror counts its own.
	const nameEachMirror = "name a transaction of each mirror with -to MIRROR=TID,MIRROR=TID"
	limits, now := make(points.Point), s.cfg.Clock()
	entries := s.entries()
	for _, name := range names {
		m := entries[name].mirror
		if m == nil { // a reload has just removed it
			return nil, nil, &storage.InvalidError{Op: "cannot rewind", Reason: s.noMirror(name)}
		}
		last, err := m.LastTID(ctx)
		limits[name] = 0
		if err == nil && last != 0 {
			limits[name], err = past.Locate(ctx, m, at, now)
		}
		misdated := len(entries) > 1 && packtime.Ahead(max(last, at), now)
		if err != nil && misdated {
			err = fmt.Errorf("%w; %s", err, nameEachMirror)
		}
		if err != nil {
			return nil, nil, fmt.Errorf("mirror %s: %w", name, err)
		}
		if misdated && packtime.Ahead(at, now) && limits[name] != at {
			warnings = append(warnings, fmt.Sprintf("%v is dated in the future, so it may denote another moment in mirror %s; %s", at, name, nameEachMirror))
		}
	}
	tracker := points.Of(entries[names[0]].mirror)
	if tracker == nil {
		if len(limits) > 1 {
			warnings = append(warnings, points.Unknown)
		}
		return limits, warnings, nil
	}
	ends, warning, err := tracker.Find(ctx, limits)
	if err != nil {
		return nil, nil, err
	}
	if warning != "" {
		warnings = append(warnings, warning)
	}
	for _, name := range names {
		if ends[name] != limits[name] {
			warnings = append(warnings, fmt.Sprintf("to keep the databases consistent, mirror %s returns to %s instead of %s",
				name, TID(ends[name]).Dated(), TID(limits[name]).Dated()))
		}
	}
	return ends, warnings, nil
}

// exactPoint parses a point, which must name a transaction of every mirror that has any. It may omit whole sites.
func (s *Server) exactPoint(ctx context.Context, text string) (points.Point, error) {
	refuse := func(reason string) (points.Point, error) {
		return nil, &storage.InvalidError{Op: "cannot rewind", Reason: reason}
	}
	ends, err := points.Parse(text)
	if err != nil {
		return refuse(err.Error())
	}
	entries := s.entries()
	for name := range ends {
		if entries[name].mirror == nil {
			return refuse(s.noMirror(name))
		}
	}
	isOmitted := func(site []string) bool {
		return !slices.ContainsFunc(site, func(name string) bool { return ends[name] != 0 })
	}
	groups := s.declaredSites().Groups(slices.Sorted(maps.Keys(entries)))
	for _, name := range slices.Concat(slices.DeleteFunc(groups, isOmitted)...) {
		found, _, err := compare.FirstFrom(ctx, entries[name].mirror, max(ends[name], 1), storage.MaxTID)
		if err != nil {
			return nil, err
		} else if found != ends[name] {
			return refuse("the point names no transaction of mirror " + name)
		}
		ends[name] = found // an empty mirror had no entry
	}
	return ends, nil
}

// restOfSite returns [Rewind.SitePoint] and the warnings for q, which rewinds a single mirror to the transaction to.
func (s *Server) restOfSite(ctx context.Context, q *request, to storage.TID) (sitePoint *string, warnings []string) {
	name, asked, declared := q.name, storage.TID(q.body.Through), s.declaredSites()
	entries := s.entries()
	related := slices.DeleteFunc(slices.Sorted(maps.Keys(entries)), func(other string) bool { return !declared.Related(name, other) })
	for _, other := range related {
		if found, _, _ := compare.FirstFrom(ctx, entries[other].mirror, asked, asked); found == asked && to != asked {
			warnings = append(warnings, fmt.Sprintf("transaction %v belongs to mirror %s, so it counts only as a time in mirror %s", asked, other, name))
		}
	}
	const split = "the other mirrors keep their parts of transactions that wrote to several databases"
	site := slices.DeleteFunc(s.mirrorNames(), func(other string) bool { return !declared.Together(name, other) })
	switch {
	case len(related) == 0:
		return nil, nil
	case len(site) == len(s.entries()) && !declared.Declared(name):
		return nil, append(warnings, split+"; omit -mirror to rewind all to one consistent point")
	}
	// Without -mirror, the other sites would go back too.
	ends, caveats, err := s.sitePoint(ctx, site, asked)
	maps.DeleteFunc(ends, func(_ string, tid storage.TID) bool { return tid == 0 })
	point := points.Format(ends)
	switch {
	case err != nil:
		caveats = []string{"the whole site cannot be rewound: " + oneLine(err.Error())}
	case len(ends) < 2:
		return nil, append(warnings, split)
	case !declared.Declared(name):
		caveats = append(caveats, "to rewind all mirrors outside the declared sites, omit -mirror and give -to "+point)
	}
	if declared.Declared(name) {
		sitePoint = &point
	}
	return sitePoint, append(warnings, strings.Join(append([]string{split}, caveats...), "; "))
}

// omittedWarnings names the storages, mirrored or not, that a rewind of the given mirrors leaves as they are,
// except those of other sites.
func (s *Server) omittedWarnings(rewound ...string) (warnings []string) {
	names := s.mirrorNames()
	if s.cfg.Server != nil {
		names = slices.Concat(names, slices.Collect(maps.Keys(s.cfg.Server())))
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		switch {
		case slices.Contains(rewound, name), !s.declaredSites().Concerns(name, rewound):
		case s.entry(name).mirror != nil:
			warnings = append(warnings, "mirror "+name+" stays as it is")
		default:
			warnings = append(warnings, "storage "+name+" is not a mirror, and stays as it is")
		}
	}
	return warnings
}

// rewindsSummary returns the results of several mirrors on one line.
func rewindsSummary(all map[string]*Rewind) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		parts = append(parts, "mirror "+name+": "+all[name].summary())
	}
	return strings.Join(parts, ". ")
}
