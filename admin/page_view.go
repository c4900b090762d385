package admin

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// The page is rendered on the server from the same Status that API clients get. Its script only
// swaps in the new page, so a browser without JavaScript shows the same content.

// tone is the severity of an item. Its value names a CSS class and an icon, so that colour is not
// the only indicator.
type tone string

const (
	toneOK      tone = "well"
	toneNeutral tone = "calm"
	toneBusy    tone = "work" // a resync or takeover is in progress
	toneWarn    tone = "warn"
	toneBad     tone = "bad"
)

// Values of Backend.State.
const (
	failed     = "failed"
	inSync     = "in sync"
	suspect    = "suspect"
	recovering = "recovering"
	disabled   = "disabled"
	following  = "following"
	standby    = "standby"
)

// pageView is the data of the page template.
type pageView struct {
	Host    string
	Build   string // the script reloads the whole page when this changes
	Time    time.Time
	Title   string
	Tone    tone
	Access  access
	Mirrors []mirrorView
	View    consoleView
	Served  []Served     // the storages that are not mirrors
	Cluster *clusterView // nil on a standalone server
}

// clusterView describes the leader and the hosts.
type clusterView struct {
	Tone  tone
	Head  string
	Lead  string
	Term  uint64
	Notes []string
	Hosts []ClusterHost
}

// access determines whether the page offers operations, and whether they need the token.
type access string

const (
	accessOpen     access = "freely"
	accessToken    access = "token"
	accessReadOnly access = "never"
)

type mirrorView struct {
	Key       string // the exact name
	Name      string
	Condition string // as the commands print it
	Tone      tone
	Head      string // the headline
	Lead      string // the sentence below the headline
	Notes     []string
	Backends  []backendView
	Backups   []backupView
	Tasks     []taskView
	Actions   []action
	Events    []pageEvent
	Now       *latestView

	Tiles        []tile
	Growth       *growthView
	Schedule     *PackSchedule
	NextScrub    time.Time
	Verification *verificationView
	References   *referencesView
}

// latestView holds the latest values of the charts.
type latestView struct{ Commits, Loads, Latency, Lag string }

type backendView struct {
	Backend
	Label   string // the printable name
	Where   string
	Size    string
	Free    string
	Disk    *gauge
	Tone    tone
	Kind    string // the role, unless it is full
	Behind  string
	Why     string
	Next    string
	Command string // the command for Next, if there is no button for it
	Work    *taskView
	Actions []action
}

// taskView describes an operation in progress.
type taskView struct {
	Title string
	Text  string
	Part  float64 // the fraction done, or -1 if unknown
	Left  string  // the remaining time, or "" if unknown
	Since time.Time
}

// Percent returns Part as a percentage.
func (w taskView) Percent() int { return int(100 * w.Part) }

// view returns the data of the page for r.
func (s *Server) view(r *http.Request) pageView {
	st, access := s.statusFor(r), s.accessFor(r)
	v := pageView{Host: plain(s.host), Build: s.assets.build, Time: st.Time, Tone: toneOK, Access: access, View: s.consoleViewOf(r, st, access)}
	v.Served = slices.DeleteFunc(slices.Clone(st.Servers), func(v Served) bool { return s.cfg.Mirrors[v.Name] != nil })
	for _, m := range st.Mirrors {
		view := mirrorViewOf(m, viewContext{
			access: access, flags: flagsFor(r, m, len(st.Mirrors)), verdict: s.histories[m.Name].verdictFor(m),
			diverged: s.cfg.Mirrors[m.Name].Status().Membership.Told,
		})
		samples, events := s.histories[m.Name].snapshot()
		view.Events, view.Now = recentEvents(m, events), latestViewOf(samples)
		sizes := s.growthOf(m.Name)
		view.Tiles, view.Growth = tilesOf(m, st, sizes), growthViewOf(m, sizes)
		view.Verification, view.References = s.lastVerification(m), s.lastReferences(m.Name)
		view.Tasks = append(view.Tasks, usageTasks(m)...)
		if running := verifyTasks(m); len(running) > 0 {
			view.Tasks = append(view.Tasks, running...)
			view.Actions = slices.DeleteFunc(view.Actions, func(a action) bool { return a.Op == OpVerify }) // one at a time
		}
		if st.Cluster != nil && st.Cluster.EtcdWarning != "" {
			view.Notes = append(view.Notes, capitalize(plain(st.Cluster.EtcdWarning))+".")
			if view.Tone == toneOK {
				view.Tone, view.Head = toneWarn, "Operational, but etcd needs attention"
			}
		}
		if len(v.Mirrors) == 0 || severity(view.Tone) > severity(v.Tone) {
			v.Tone, v.Title = view.Tone, view.Head
		}
		v.Mirrors = append(v.Mirrors, view)
	}
	slices.SortStableFunc(v.Mirrors, func(a, b mirrorView) int { return severity(b.Tone) - severity(a.Tone) })
	if len(v.Mirrors) == 0 {
		v.Tone, v.Title = toneNeutral, "No mirror"
	}
	if st.Cluster != nil {
		v.Cluster = clusterViewOf(*st.Cluster, st.Time)
		if len(v.Mirrors) == 0 {
			v.Tone, v.Title = v.Cluster.Tone, v.Cluster.Head
			if text := st.Cluster.EtcdWarning; text != "" {
				v.Cluster.Notes = append(v.Cluster.Notes, capitalize(plain(text))+".")
			}
		}
	}
	return v
}

func clusterViewOf(c Cluster, now time.Time) *clusterView {
	v := &clusterView{Tone: toneOK, Term: c.Term, Hosts: c.Hosts}
	switch cluster.Role(c.Role) {
	case cluster.Leads:
		v.Head = fmt.Sprintf("Host %s has been the leader for %s", plain(c.Leader), formatDuration(now.Sub(c.Led)))
		if !slices.ContainsFunc(c.Hosts, func(h ClusterHost) bool { return h.State == string(cluster.StandsBy) }) {
			v.Notes = append(v.Notes, fmt.Sprintf("No standby can take over if host %s fails.", plain(c.Leader)))
		}
		if c.Error != "" {
			v.Notes = append(v.Notes, capitalize(plain(c.Error))+".")
		}
	case cluster.StandsBy:
		v.Tone, v.Head, v.Lead = toneNeutral, fmt.Sprintf("Host %s is the leader", plain(c.Leader)), "Mirror status is unavailable here: "+plain(c.Reason)+"."
	case cluster.TakingOver:
		v.Tone, v.Head, v.Lead = toneBusy, fmt.Sprintf("Host %s is taking over", plain(c.Host)), "Clients wait until it has opened the backends."
		if c.PreviousFailure != "" {
			v.Lead += " Previous attempt: " + plain(c.PreviousFailure) + "."
		}
	default:
		v.Tone, v.Head, v.Lead = toneBad, "No leader", "The database is unavailable: "+plain(c.Reason)+"."
	}
	return v
}

func severity(t tone) int {
	return slices.Index([]tone{toneOK, toneNeutral, toneBusy, toneWarn, toneBad}, t)
}

func mirrorViewOf(m Mirror, vc viewContext) mirrorView {
	v := mirrorView{Key: m.Name, Name: plain(m.Name), Condition: m.Condition, Schedule: m.PackSchedule, Notes: notesOf(m, vc)}
	v.Tone, v.Head, v.Lead = headline(m)
	for _, b := range m.Backups {
		v.Backups = append(v.Backups, backupViewOf(b))
	}
	var lowSpace, caveats []string
	for _, b := range m.Backends {
		v.Backends = append(v.Backends, backendViewOf(m, b, vc))
		if b.RoomWarning != "" {
			lowSpace = append(lowSpace, plain(b.Name))
		}
		if mayBeLost(b) {
			caveats = append(caveats, plain(b.Name)+" may be lost")
		}
	}
	if len(lowSpace) > 0 {
		caveats = append(caveats, fmt.Sprintf("the disk of %s is nearly full", joinNames(lowSpace)))
	}
	if n := len(pageWarnings(m)); n > 0 {
		caveats = append(caveats, fmt.Sprintf("there %s %s", are(n), plural(int64(n), "warning", "warnings")))
	}
	if vc.verdict.foundDifferences() && vc.verdict.identical() {
		caveats = append(caveats, "blobs differ from a backup")
	} else if vc.verdict.foundDifferences() {
		caveats = append(caveats, "the backends differ")
	}
	if len(caveats) > 0 && v.Tone == toneOK {
		v.Tone, v.Head = toneWarn, "Operational, but "+joinNames(caveats)
	}
	if m.Pack != nil {
		v.Tasks = append(v.Tasks, packTask(m))
	}
	if m.Scrub != nil && m.Scrub.Running == nil {
		v.NextScrub = m.Scrub.Next
	} else if m.Scrub != nil {
		w := verifyTask("Scrubbing", *m.Scrub.Running, m.Scrub.Started)
		if m.Scrub.Waits != "" {
			w.Text, w.Left = "waiting for a "+plain(m.Scrub.Waits), ""
		}
		v.Tasks = append(v.Tasks, w)
	}
	if vc.access != accessReadOnly {
		v.Actions = mirrorActions(m)
	}
	return v
}

func backendViewOf(m Mirror, b Backend, vc viewContext) backendView {
	v := backendView{Backend: b, Label: plain(b.Name), Where: plain(b.Place), Tone: toneOf(b), Behind: describeLag(b)}
	open := b.State == inSync || b.State == recovering || b.State == following // otherwise the sizes are stale
	if open && b.SizeBytes >= 0 {
		v.Size = plaintext.Size(b.SizeBytes)
	}
	if open && b.FreeBytes >= 0 {
		v.Free, v.Disk = plaintext.Size(b.FreeBytes), gaugeOf(b)
	}
	v.Kind = describeRole(b.Role)
	if b.State != following && b.State != standby && b.State != recovering {
		v.Why = trimReason(b.Name, b.Reason)
	}
	v.Next = nextStep(b, vc.access)
	if mayBeLost(b) {
		v.Tone = toneBad
	}
	command := "zeoraid recover " + plain(plaintext.Typed(b.Name))
	switch {
	case b.State == failed && vc.diverged[b.Name] != 0:
		v.Next = "If the transactions that exist only on this backend are not needed, roll them back. If the storage supports rollback, this command moves them to a file next to the data file:"
		v.Command = command + " -rollback -wait" + vc.flags
	case vc.access == accessReadOnly && (b.State == failed || b.State == disabled):
		v.Command = command + " -wait" + vc.flags
	}
	if b.RoomWarning != "" && v.Why == "" && v.Next == "" {
		v.Tone, v.Why, v.Next = toneWarn, capitalize(plain(b.RoomWarning))+".", capitalize(hintLowSpace)+"."
	}
	if b.Successor != "" {
		v.Why = "This backend is needed until its replacement is in sync: " + plain(b.Successor)
	}
	if b.Recovery != nil {
		w := recoveryTask(*b.Recovery)
		v.Work = &w
	}
	if vc.access != accessReadOnly {
		v.Actions = backendActions(m, b)
	}
	return v
}

// mayBeLost is raidstorage.BackendStatus.MayBeLost.
func mayBeLost(b Backend) bool { return b.State == inSync && b.Reason != "" }

// describeRole names a role in a sentence. It returns "" for a full backend.
func describeRole(role string) string {
	switch role {
	case storage.RoleAsync.String():
		return "an asynchronous backend"
	case storage.RoleSpare.String():
		return "a spare"
	}
	return ""
}

func toneOf(b Backend) tone {
	switch b.State {
	case inSync, following:
		return toneOK
	case recovering:
		return toneBusy
	case standby:
		return toneNeutral
	case suspect, disabled:
		return toneWarn
	}
	return toneBad
}

// describeLag describes how far a backend is behind.
func describeLag(b Backend) string {
	switch {
	case b.State == inSync, b.LagTransactions == 0 && b.State != standby:
		return "none"
	case b.State == standby:
		return ""
	case b.LagTransactions < 0 && b.Lag <= 0:
		return "unknown"
	case b.LagTransactions < 0:
		return formatDuration(b.Lag)
	case b.Lag < time.Second:
		return plural(b.LagTransactions, "commit", "commits")
	}
	return fmt.Sprintf("%s, %s", plural(b.LagTransactions, "commit", "commits"), formatDuration(b.Lag))
}

// nextStep returns advice for the operator about a backend, or "".
func nextStep(b Backend, level access) string {
	then := "click Recover."
	if level == accessReadOnly {
		then = "run:" // the command follows
	}
	look := "Check its disk and its server"
	switch {
	case filepath.IsAbs(b.Place):
		look = "Check its disk"
	case b.Place != "":
		look = "Check its server"
	}
	switch {
	case mayBeLost(b):
		return capitalize(hintLastCopy) + "."
	case b.State == failed && b.RoomWarning != "":
		return "Free space on its disk, fix any other error shown above, then " + then
	case b.State == failed:
		return look + ", fix the error shown above, then " + then
	case b.State == disabled:
		return "To return it to service, " + then
	case b.State == suspect:
		return look + ". If its data is intact, it returns to service automatically."
	}
	return ""
}

func latestViewOf(samples []sample) *latestView {
	if len(samples) == 0 {
		return nil
	}
	last := samples[len(samples)-1]
	var latency, lag time.Duration
	for _, c := range last.backends {
		latency, lag = max(latency, c.latency), max(lag, c.lag)
	}
	v := &latestView{Commits: formatRate(last.commits), Loads: formatRate(last.loads), Latency: "unknown", Lag: "none"}
	switch {
	case latency >= time.Millisecond:
		v.Latency = fmt.Sprintf("%.1f ms", latency.Seconds()*1000)
	case latency > 0:
		v.Latency = fmt.Sprintf("%d µs", max(1, latency.Microseconds()))
	}
	if lag >= time.Second {
		v.Lag = formatDuration(lag)
	}
	return v
}
