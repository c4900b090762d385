package restore

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// when describes tid with its local time.
func when(tid storage.TID) string { return pointintime.Describe(tid, time.Local) }

// String returns the count and the times, for the preview.
func (s Span) String() string {
	text := present.Count(s.Count, "transaction", "transactions")
	if s.AtLeast {
		text = "at least " + text
	}
	if s.First != 0 && s.First != s.Last {
		text += ", from " + s.First.Time().Local().Format(time.DateTime)
	}
	if s.Last != 0 {
		text += ", up to " + when(s.Last)
	}
	return text
}

// Lines returns the preview, without the warnings. The lines contain the user's text.
func (p *Plan) Lines() (lines []string) {
	for _, m := range p.Mirrors {
		if len(m.Sources) > 0 && !p.ignores(m) {
			lines = append(append(lines, "mirror "+m.Name+":"), m.lines()...)
		}
		if slices.Contains(p.Untouched, m.Name) {
			lines = append(lines, "mirror "+m.Name+" stays as it is")
		}
	}
	for _, name := range p.Untouched {
		if p.mirror(name) == nil {
			lines = append(lines, "storage "+name+" is not a mirror, and stays as it is")
		}
	}
	for _, s := range p.sites {
		if s.jointCommand != "" && !s.isInClosing {
			lines = append(lines, s.jointLine())
		}
	}
	if d := p.Earlier; d != nil {
		lines = append(lines, fmt.Sprintf("an earlier restore is %s: %s", d.State, d.Command))
		if d.Problem != "" {
			lines = append(lines, "  reason: "+strings.ReplaceAll(d.Problem, "\n", "; "))
		}
	}
	for _, c := range p.Carried {
		lines = append(lines, fmt.Sprintf("  it still applies to mirror %s, which returns to %s", c.Mirror, when(c.End)))
	}
	return lines
}

func (m *Mirror) lines() (lines []string) {
	for _, s := range m.Sources {
		state := "ends at " + when(s.Last)
		switch {
		case s.unreadable():
			state = "cannot be read: " + s.Problem
		case !s.hasData():
			state = "holds no data"
		case s.Foreign:
			state += "; it holds another database"
		case s.Problem != "" && s.Kind != Saved:
			state += "; " + s.Problem
		}
		lines = append(lines, fmt.Sprintf("  found     %v %s", s, state))
	}
	if m.Repair != "" {
		lines = append(lines, "  lacks     blobs; to bring them back from other backends and backups, which discards nothing, run: "+m.Repair)
	}
	lines = append(lines, m.historyLines()...)
	if m.Choice.Backend == "" {
		return lines
	}
	source := m.Chosen.String()
	if m.Choice.Staged {
		source += ", into " + m.target.file().Path
	}
	if m.rejectedChoice != nil {
		source += fmt.Sprintf("; %v may lack objects that another mirror referred to at that time", m.rejectedChoice)
	}
	lines = append(lines, "  restores  "+source, "  keeps     "+m.Keeps.String())
	var spans []Span
	holders := make(map[Span][]string)
	for _, s := range m.Sources {
		if s.Discards.Count > 0 {
			if holders[s.Discards] == nil {
				spans = append(spans, s.Discards)
			}
			holders[s.Discards] = append(holders[s.Discards], s.String())
		}
	}
	for _, span := range spans {
		lines = append(lines, fmt.Sprintf("  discards  %v, in %s", span, strings.Join(holders[span], " and ")))
	}
	if spans == nil {
		lines = append(lines, "  discards  nothing that was found")
	}
	return lines
}
