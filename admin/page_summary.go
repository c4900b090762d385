package admin

import (
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

const day = 24 * time.Hour

// tile is a key figure at the top of the overview.
type tile struct {
	Label, Value, Note string
	Tone               present.Tone // empty unless the figure needs attention
	View               string       // the view with the details, if any
}

// tilesOf returns the key figures of a mirror. A leader's own counters include the commits and conflicts
// of all hosts, but not their clients.
func tilesOf(m Mirror, st Status, sizes []sizeSample, counts *clientCounts) (all []tile) {
	if i := slices.IndexFunc(st.Servers, func(s Served) bool { return s.Name == m.Name }); i >= 0 {
		s := st.Servers[i]
		clients := tile{Label: "Clients", Value: groupDigits(int64(s.Connections)), Note: "none is blocked", View: "clients"}
		if counts != nil {
			clients.Value = groupDigits(counts.byStorage[m.Name])
		} else if st.Cluster != nil {
			clients.Note = "on the leader only"
		}
		if b := blockedCommits(m, st); b.waiting > 0 {
			clients.Tone, clients.Note = present.Bad, fmt.Sprintf("%d blocked, lock held for %s", b.waiting, present.Duration(b.held))
		}
		all = append(all, clients, tile{
			Label: "Conflicts",
			Value: groupDigits(s.Conflicts),
			Note:  "in " + plural(s.Commits, "commit", "commits"),
			View:  "conflicts",
		})
	}
	if size := m.size(); size > 0 {
		all = append(all, tile{Label: "Database", Value: plaintext.Size(size), Note: describeGrowth(sizes, 7*day), View: "usage"})
	}
	return append(all, backupTile(m.Backups))
}

// blockage describes the commits that wait for a client which has held the commit lock for long.
type blockage struct {
	waiting int // 0 if there is no such client
	held    time.Duration
}

func blockedCommits(m Mirror, st Status) blockage {
	for _, s := range st.Servers {
		if held := st.Time.Sub(s.LockedSince); s.Name == m.Name && !s.LockedSince.IsZero() && held >= present.SlowLock {
			return blockage{s.Waiting, held}
		}
	}
	return blockage{}
}

// backupTile describes the backup that needs the most attention.
func backupTile(backups []Backup) tile {
	if len(backups) == 0 {
		return tile{Label: "Backup", Value: "None", Note: "no continuous backup"}
	}
	worst := slices.MaxFunc(backups, func(a, b Backup) int { return backupViewOf(a).Tone.Compare(backupViewOf(b).Tone) })
	v := backupViewOf(worst)
	t := tile{Label: "Backup", Value: capitalize(worst.State), Note: "lag: " + v.Behind}
	if v.Tone != present.OK {
		t.Tone = v.Tone
	}
	return t
}

// describeGrowth returns the change in size over about period, or "" if it is unknown.
func describeGrowth(sizes []sizeSample, period time.Duration) string {
	switch bytes, over := sizeChange(sizes, period); {
	case over.Round(time.Hour) == 0: // the samples are about an hour apart
		return ""
	case bytes < 0:
		return fmt.Sprintf("−%s in %s", plaintext.Size(-bytes), present.Duration(over.Round(time.Hour)))
	default:
		return fmt.Sprintf("+%s in %s", plaintext.Size(bytes), present.Duration(over.Round(time.Hour)))
	}
}

// growthView accompanies the chart of a mirror's size.
type growthView struct{ Change, Forecast string }

// growthViewOf returns nil until there are enough samples for a chart.
func growthViewOf(m Mirror, sizes []sizeSample) *growthView {
	if len(sizes) < 2 {
		return nil
	}
	v := &growthView{Change: describeGrowth(sizes, sizes[len(sizes)-1].Time.Sub(sizes[0].Time))} // over the whole chart
	perDay, soonest := sizeTrend(sizes), 365.0                                                   // days; a later date would be a guess
	for _, b := range m.Backends {
		if perDay <= 0 || b.State != present.InSync || b.FreeBytes < 0 {
			continue
		}
		if days := float64(b.FreeBytes) / perDay; days < soonest {
			soonest = days
			v.Forecast = fmt.Sprintf("If the trend continues, the disk of backend %s is full in about %s.",
				plain(b.Name), present.Duration(time.Duration(days*float64(day))))
		}
	}
	return v
}

// gauge shows how full a backend's disk is.
type gauge struct {
	Text string
	Tone present.Tone
	Bar  []segment
}

// gaugeOf returns nil if the size of the disk is unknown.
func gaugeOf(b Backend) *gauge {
	if b.DiskBytes <= 0 || b.FreeBytes < 0 {
		return nil
	}
	used := max(0, b.DiskBytes-b.FreeBytes)
	own := min(max(0, b.SizeBytes), used)
	g := &gauge{Text: fmt.Sprintf("%.0f%% of %s used", 100*float64(used)/float64(b.DiskBytes), plaintext.Size(b.DiskBytes)), Bar: barOf(b.DiskBytes, []string{"live", "other"}, own, used-own)}
	if b.RoomWarning != "" {
		g.Tone = present.Warn
	}
	return g
}
