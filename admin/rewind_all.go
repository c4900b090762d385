package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/packtime"
	"github.com/zeoraid/raidstorage/internal/mirror/points"
	"github.com/zeoraid/raidstorage/storage"
)

// rewindAll returns all mirrors to one consistent point (rule O12).
func (s *Server) rewindAll(ctx context.Context, j *job, opts past.RewindOptions) error {
	ends, err := s.rewindPoint(ctx, j)
	if err != nil {
		return err
	}
	mirrors := make(map[string]past.Mirror)
	for name, m := range s.cfg.Mirrors {
		if ends[name] != 0 { // an empty mirror has nothing to revert
			mirrors[name] = past.MirrorOf(m)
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
	// While tids are ahead of the clock, each mirror counts its own.
	const nameEachMirror = "name a transaction of each mirror with -to MIRROR=TID,MIRROR=TID"
	limits, at, now := make(points.Point), storage.TID(j.request.Through), s.cfg.Clock()
	for _, name := range s.mirrorNames() {
		last, err := s.cfg.Mirrors[name].LastTID(ctx)
		if limits[name] = 0; err == nil && last != 0 {
			limits[name], err = past.Locate(ctx, s.cfg.Mirrors[name], at, now)
		}
		misdated := len(s.cfg.Mirrors) > 1 && packtime.Ahead(max(last, at), now)
		if err != nil && misdated {
			err = fmt.Errorf("%w; %s", err, nameEachMirror)
		}
		if err != nil {
			return nil, fmt.Errorf("mirror %s: %w", name, err)
		}
		if misdated && packtime.Ahead(at, now) && limits[name] != at {
			j.warnings = append(j.warnings, fmt.Sprintf("%v is dated in the future, so it may denote another moment in mirror %s; %s", at, name, nameEachMirror))
		}
	}
	tracker := points.Of(s.cfg.Mirrors[j.key.mirror])
	if tracker == nil {
		if len(limits) > 1 {
			j.warnings = append(j.warnings, points.Unknown)
		}
		return limits, nil
	}
	ends, warning, err := tracker.Find(ctx, limits)
	if err != nil {
		return nil, err
	}
	if warning != "" {
		j.warnings = append(j.warnings, warning)
	}
	for _, name := range s.mirrorNames() {
		if ends[name] != limits[name] {
			j.warnings = append(j.warnings, fmt.Sprintf("to keep the databases consistent, mirror %s returns to %s instead of %s",
				name, TID(ends[name]).Dated(), TID(limits[name]).Dated()))
		}
	}
	return ends, nil
}

// exactPoint parses a point, which must name a transaction of every mirror that has any.
func (s *Server) exactPoint(ctx context.Context, text string) (points.Point, error) {
	refuse := func(reason string) (points.Point, error) {
		return nil, &storage.InvalidError{Op: "cannot rewind", Reason: reason}
	}
	ends, err := points.Parse(text)
	if err != nil {
		return refuse(err.Error())
	}
	for name := range ends {
		if s.cfg.Mirrors[name] == nil {
			return refuse(s.noMirror(name))
		}
	}
	for _, name := range s.mirrorNames() {
		if found, _, err := compare.FirstFrom(ctx, s.cfg.Mirrors[name], max(ends[name], 1), storage.MaxTID); err != nil {
			return nil, err
		} else if found != ends[name] {
			return refuse("the point names no transaction of mirror " + name)
		}
	}
	return ends, nil
}

// aloneWarnings returns the warnings for a rewind of only the named mirror, which was requested to asked.
func (s *Server) aloneWarnings(ctx context.Context, name string, asked, to storage.TID) (warnings []string) {
	if len(s.cfg.Mirrors) == 1 {
		return nil
	}
	for _, other := range s.mirrorNames() {
		if found, _, _ := compare.FirstFrom(ctx, s.cfg.Mirrors[other], asked, asked); found == asked && to != asked {
			warnings = append(warnings, fmt.Sprintf("transaction %v belongs to mirror %s, so it counts only as a time in mirror %s", asked, other, name))
		}
	}
	return append(warnings, "the other mirrors keep their parts of transactions that wrote to several databases; omit -mirror to rewind all to one consistent point")
}

// omittedWarnings names the storages, mirrored or not, that a rewind of the given mirrors leaves as they are.
func (s *Server) omittedWarnings(rewound ...string) (warnings []string) {
	names := s.mirrorNames()
	if s.cfg.Server != nil {
		names = slices.Concat(names, slices.Collect(maps.Keys(s.cfg.Server())))
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		switch {
		case slices.Contains(rewound, name):
		case s.cfg.Mirrors[name] != nil:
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
