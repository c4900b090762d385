package admin

import (
	"net/http"
	"net/url"
	"slices"

	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
)

// Rows of the tables on the page. The command and the JSON have all.
const (
	usageRows    = 10
	usageClasses = 15
)

// usageView is the last usage report, cut to what the page shows.
type usageView struct {
	Usage
	Share   classRow
	Rows    []classRow
	Growths []growthTable
}

// classRow is a class with its bar, whose segments are live data, old revisions and garbage.
type classRow struct {
	usage.Class
	Live, Old, Garbage int64 // bytes, with blobs
	Bar                []segment
}

type growthTable struct {
	Title string
	Rows  []growthRow
}

type growthRow struct {
	usage.Growth
	Total int64
	Bar   []segment
}

// segment is a part of a bar, in percent of the bar's width. Kind is its CSS class.
type segment struct {
	Kind     string
	X, Width float64
}

// barOf returns a bar for values out of whole.
func barOf(whole int64, kinds []string, values ...int64) (bar []segment) {
	x := 0.0
	for i, v := range values {
		if v > 0 && whole > 0 {
			width := max(100*float64(v)/float64(whole), 0.3) // a small share stays visible
			bar, x = append(bar, segment{kinds[i], hundredths(x), hundredths(width)}), x+width
		}
	}
	return bar
}

func (s *Server) fillUsage(_ *http.Request, v *consoleView) *Failure {
	state := s.usageState(v.Mirror)
	v.Actions = []action{pathAction(v.Mirror), {
		Op:        OpUsage,
		Mirror:    url.PathEscape(v.Mirror),
		Label:     "Scan",
		AriaLabel: "Scan " + plain(v.Mirror),
		Question:  "Scan the database?",
		Fields:    "days",
		Effects: []string{
			"The whole database is read at a limited rate, and nothing is changed. The scan continues if you close this page.",
			"It also estimates what a pack would free if it kept this much history:",
		},
	}}
	m := Mirror{Name: v.Mirror}
	s.addJobs(&m)
	if v.Tasks = usageTasks(m); len(v.Tasks) > 0 {
		v.Actions[1] = action{
			Op:        OpUsage,
			Mirror:    url.PathEscape(v.Mirror),
			Body:      Request{Cancel: true}.String(),
			Label:     "Stop the scan",
			AriaLabel: "Stop the scan",
			Question:  "Stop the scan?",
			Effects:   []string{"Its partial results are discarded."},
			Dangerous: true,
		}
	}
	if state.Last != nil {
		v.Usage = usageViewOf(*state.Last)
	}
	if len(v.Tasks) > 0 {
		return nil
	}
	return s.entry(v.Mirror).history.lastResults().scanFailure
}

func usageViewOf(u Usage) *usageView {
	v := &usageView{Usage: u, Share: classRowOf(u.Total, u.Total.TotalBytes())}
	for _, c := range u.Classes[:min(len(u.Classes), usageClasses)] {
		v.Rows = append(v.Rows, classRowOf(c, u.Classes[0].TotalBytes()))
	}
	days := slices.Clone(u.Days)
	slices.Reverse(days)
	v.Growths = []growthTable{growthTableOf("Growth by path", u.Paths), growthTableOf("Growth by user", u.Users), growthTableOf("Growth by day (UTC)", days)}
	v.LargestTransactions = u.LargestTransactions[:min(len(u.LargestTransactions), usageRows)]
	v.LargestObjects = u.LargestObjects[:min(len(u.LargestObjects), usageRows)]
	return v
}

func classRowOf(c usage.Class, whole int64) classRow {
	row := classRow{
		Class:   c,
		Live:    c.LiveBytes + c.LiveBlobBytes,
		Old:     c.OldBytes + c.OldBlobBytes,
		Garbage: c.GarbageBytes + c.GarbageBlobBytes,
	}
	row.Bar = barOf(whole, []string{"live", "old", "garbage"}, row.Live, row.Old, row.Garbage)
	return row
}

func growthTableOf(title string, all []usage.Growth) growthTable {
	t := growthTable{Title: title}
	var most int64
	for _, g := range all[:min(len(all), usageRows)] {
		t.Rows, most = append(t.Rows, growthRow{Growth: g, Total: g.Bytes + g.BlobBytes}), max(most, g.Bytes+g.BlobBytes)
	}
	for i := range t.Rows {
		t.Rows[i].Bar = barOf(most, []string{"live"}, t.Rows[i].Total)
	}
	return t
}
