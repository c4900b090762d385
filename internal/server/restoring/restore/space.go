package restore

// A restore succeeds only if every backend can follow it, so the plan checks the space on every host (rule O20).

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/staging"
	"github.com/zeoraid/raidstorage/storage"
)

const spaceHint = "free space or enlarge the file system, and repeat the command; nothing has been changed. " +
	"To restore without a backend, first disable it, stop its host, or remove it from the configuration"

// refills holds what a restore writes on one machine, by mirror and backend.
type refills map[string]map[string]*staging.Refill

// horizons returns the last packed transaction of each local backend among sources that a resync would fill, by name.
func horizons(ctx context.Context, sources []*Source) map[string]storage.TID {
	all := make(map[string]storage.TID)
	for _, s := range sources {
		if s.isLocalFile() && !s.unreadable() && s.member.Role != storage.RoleSpare {
			all[s.Name] = s.horizon(ctx)
		}
	}
	return all
}

// horizon returns the last packed transaction of s, or 0 if there is none or it is unknown.
func (s *Source) horizon(ctx context.Context) (tid storage.TID) {
	if a, ok := s.log.(*location.Archived); ok {
		return a.Point.Horizon
	}
	if log := s.log; log != nil {
		tid, _ = deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(ctx context.Context) (storage.TID, error) {
			return compare.PackHorizon(ctx, log)
		})
	}
	return tid
}

// checkSpace refuses the plan if a disk of any host has too little free space for it.
func (p *Plan) checkSpace(ctx context.Context) error {
	byHost := make(map[string]refills)
	sources := make(map[string][]*Source)
	for _, m := range p.restored() {
		sources[m.Name] = m.Sources
		p.planRefills(ctx, m, byHost)
	}
	var short []string
	if text, err := shortage(ctx, byHost[""], sources); err != nil {
		p.warn("cannot check the free space: %v", err)
	} else if text != "" {
		short = append(short, text)
	}
	for _, v := range p.peers {
		var err error
		if byHost[v.name] != nil {
			err = v.exchange(ctx, byHost[v.name])
		}
		if err != nil {
			p.warn("cannot check the free space of host %s: %v", v.name, err)
		} else if v.Shortage != "" {
			short = append(short, "on host "+v.name+", "+v.Shortage)
		}
	}
	if short != nil {
		return location.Refuse(spaceHint+p.renameHint(ctx), "too little free space: %s", strings.Join(short, "; "))
	}
	return nil
}

// renameHint returns how to bring the saved copies of deleted files back without free space, or "".
func (p *Plan) renameHint(ctx context.Context) string {
	var commands []string
	for _, m := range p.restored() {
		if !m.restoresDeletedFile() {
			continue
		}
		saved, backend := m.Chosen.place.Target, Staging(m.Chosen.file())
		command, _ := examine.Ask(ctx, func(context.Context) (string, error) { return backend.RenameCommand(saved), nil })
		if command != "" {
			commands = append(commands, command)
		}
	}
	if commands == nil {
		return ""
	}
	return ". The saved copy of a deleted file needs no space if you rename it instead: " +
		"stop the server, and before you start it again, run: " + strings.Join(commands, " && ")
}

// restoresDeletedFile reports whether m is restored from the whole saved copy of a deleted, local, in-sync backend, and
// that copy has every known commit.
func (m *Mirror) restoresDeletedFile() bool {
	s := m.Chosen
	if !s.Rescued || s.file() == nil || !slices.Contains(m.record.InSync, s.member.Name) {
		return false
	}
	return m.Choice.End == s.Last && s.Last >= max(m.newestTID(), m.record.Last.TID)
}

// planRefills adds what the restore of m writes to each of its backends to byHost, where "" is this machine.
func (p *Plan) planRefills(ctx context.Context, m *Mirror, byHost map[string]refills) {
	horizonsByHost := map[string]map[string]storage.TID{"": horizons(ctx, m.Sources)}
	for _, v := range p.peers {
		horizonsByHost[v.name] = v.Horizons[m.Name]
	}
	var all []*staging.Refill
	var kept []storage.TID
	log, end := m.Chosen.log, m.Choice.End
	restoredHorizon := m.Chosen.horizon(ctx)
	for _, s := range m.Sources {
		horizon, canBeResynced := horizonsByHost[s.Host][s.Name]
		willBeResynced := s.Kind == Backend && canBeResynced && !slices.Contains(m.record.Disabled, s.Name)
		if !willBeResynced && s != m.target {
			continue
		}
		r := &staging.Refill{Staged: s == m.target && m.Choice.Staged}
		// A backend that was packed differently rewrites its log, by a pack or a full resync.
		sharesLog := s.hasData() && !s.Forked && horizon == restoredHorizon
		if s == m.Chosen || (sharesLog && !r.Staged) {
			r.LastKept = min(s.Last, end)
		}
		if byHost[s.Host] == nil {
			byHost[s.Host] = make(refills)
		}
		if byHost[s.Host][m.Name] == nil {
			byHost[s.Host][m.Name] = make(map[string]*staging.Refill)
		}
		byHost[s.Host][m.Name][s.Name] = r
		all = append(all, r)
		kept = append(kept, r.LastKept)
	}
	if place := m.Chosen.place; place.Kind == location.Server || place.Target == "" {
		ctx = loadhint.IgnoreBlobs(ctx) // a server shows the size of a blob only by sending it
	}
	weighed, err := deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(ctx context.Context) ([]staging.Refill, error) {
		return staging.Weigh(ctx, log, end, kept)
	})
	if err != nil {
		p.warn("mirror %s: cannot measure %v, so the restore may not fit: %v", m.Name, m.Chosen, err)
		return
	}
	for i, r := range weighed {
		all[i].Log, all[i].Blobs = r.Log, r.Blobs
	}
}

// shortage describes the disks of this machine that are too small for wanted, or returns "".
func shortage(ctx context.Context, wanted refills, sources map[string][]*Source) (string, error) {
	var adds []func(context.Context, *staging.Disks)
	for _, mirror := range slices.Sorted(maps.Keys(wanted)) {
		for _, s := range sources[mirror] {
			if r, log := wanted[mirror][s.Name], s.log; r != nil && s.isLocalFile() {
				name, b := fmt.Sprintf("%v of mirror %s", s, mirror), Staging(s.file())
				adds = append(adds, func(ctx context.Context, d *staging.Disks) { d.Add(ctx, name, b, log, r) })
			}
		}
	}
	return deadline.Call(ctx, deadline.Abandoning(examine.Timeout), func(ctx context.Context) (string, error) {
		var disks staging.Disks
		for _, add := range adds {
			add(ctx, &disks)
		}
		return disks.Shortage(), nil
	})
}
