package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// The page is rendered on the server from the same Status that API clients get. Its script only
// swaps in the new page, so a browser without JavaScript shows the same content.

// pageView is the data of the page template.
type pageView struct {
	Host    string
	Build   string // the script reloads the whole page when this changes
	Time    time.Time
	Title   string
	Target  string // the ID of the mirror whose problem is the title, if there are several
	Tone    present.Tone
	Access  access
	Mirrors []mirrorView // by name, so that none moves when its condition changes
	Others  []mirrorView // those with a problem that the title does not name
	View    consoleView
	Served  []Served     // the storages that are not mirrors
	Cluster *clusterView // nil on a standalone server

	Starting bool       // a standalone server has not opened its storages yet
	Startup  []taskView // of that start, or of a takeover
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
	ID        string // of its section
	Name      string
	Condition string // as the commands print it
	Tone      present.Tone
	Head      string // the headline
	Summary   string // the headline outside its section
	Lead      string // the sentence below the headline
	Notes     []string
	Backends  []backendView
	Backups   []backupView
	Tasks     []taskView
	Actions   []action
	Events    []pageEvent
	Now       *latestView

	Tiles        []tile
	BackupNotes  []string
	Growth       *growthView
	Schedule     *PackSchedule
	NextScrub    time.Time
	Verification *verificationView
	References   *referencesView
}

// latestView holds the latest values of the charts.
type latestView struct {
	Commits, CommitLatency, Loads, Latency, Lag string
	Percentiles                                 []percentileView
}

type backendView struct {
	Backend
	host    string // empty outside a cluster
	Label   string // the printable name
	Where   string
	Size    string
	Free    string
	Disk    *gauge
	Tone    present.Tone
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
	Title   string
	Text    string
	Percent int           // -1 if unknown
	Left    time.Duration // 0 if unknown
	Since   time.Time
}

// view returns the data of the page for r.
func (s *Server) view(r *http.Request) pageView {
	st, access := s.statusFor(r), s.accessFor(r)
	st.completeHints(s.hintTarget(r, ""))
	v := pageView{
		Host:   plain(s.host),
		Build:  s.assets.build,
		Time:   st.Time,
		Access: access,
		View:   s.consoleViewOf(r, st, access),
	}
	v.Served = slices.DeleteFunc(slices.Clone(st.Servers), func(v Served) bool { return s.entry(v.Name).mirror != nil })
	var clients *clientCounts
	if v.View.Name == "overview" {
		clients = s.countClients(r.Context())
	}
	for _, m := range st.Mirrors {
		entry := s.entry(m.Name)
		if entry.mirror == nil { // a reload has just removed it
			continue
		}
		view := mirrorViewOf(m, viewContext{
			now: st.Time, access: access, target: s.hintTarget(r, m.Name), verdict: entry.history.verdictFor(m),
			diverged: entry.mirror.Status().Membership.Told, hosts: s.backendHosts(m, st.Cluster), blocked: blockedCommits(m, st),
		})
		if entry.isClosed() {
			view.showClosed(m.Reason)
		}
		samples, events := entry.history.snapshot()
		view.Events, view.Now = recentEvents(m, events), latestViewOf(samples)
		for i, e := range view.Events {
			if e.Tone == present.Warn { // as is the hint about a pack
				view.Events[i].Text = s.hintTarget(r, m.Name).Complete(e.Text)
			}
		}
		sizes := s.growthOf(m.Name)
		view.Tiles, view.Growth = tilesOf(m, st, sizes, clients), growthViewOf(m, sizes)
		view.Verification, view.References = s.lastVerification(m), s.lastReferences(m.Name)
		view.Tasks = append(view.Tasks, usageTasks(m)...)
		view.Tasks = append(view.Tasks, verifyTasks(m)...)
		nameMirror(m.Name, view.Actions, st)
		for _, b := range view.Backends {
			nameMirror(m.Name, b.Actions, st)
		}
		view.Summary = view.Head
		if view.Tone != present.OK {
			view.Summary = mirrorPrefix(m.Name, st) + view.Head
		}
		v.Mirrors = append(v.Mirrors, view)
	}
	if len(v.Mirrors) == 0 {
		v.Tone, v.Title = present.Neutral, "No mirror"
	} else {
		worst := worstMirror(v.Mirrors)
		v.Tone, v.Title = worst.Tone, worst.Summary
		for _, note := range st.Notes {
			v.Mirrors[0].Notes = append(v.Mirrors[0].Notes, sentence(note))
		}
	}
	if st.Cluster != nil {
		v.Cluster = clusterViewOf(st, v.Mirrors, clients)
		v.Tone, v.Title = v.Cluster.Tone, v.Cluster.Head
	}
	v.linkProblems()
	s.addStartup(&v, st)
	return v
}

// worstMirror returns the first of the mirrors that need the most attention. There must be one.
func worstMirror(all []mirrorView) mirrorView {
	return slices.MaxFunc(all, func(a, b mirrorView) int { return a.Tone.Compare(b.Tone) })
}

// linkProblems sets Target and Others, because the section of a mirror may be far below the top.
func (v *pageView) linkProblems() {
	for _, m := range v.Mirrors {
		switch {
		case len(v.Mirrors) == 1, m.Tone == present.OK:
		case m.Summary == v.Title:
			v.Target = m.ID
		default:
			v.Others = append(v.Others, m)
		}
	}
}

// showClosed replaces the advice on the backends, which cannot help a closed mirror.
func (v *mirrorView) showClosed(reason string) {
	v.Head, v.Lead = "The database is closed", sentence(reason)
	for i := range v.Backends {
		b := &v.Backends[i]
		b.Next, b.Command, b.Actions = "", "", nil
	}
}

func mirrorViewOf(m Mirror, vc viewContext) mirrorView {
	v := mirrorView{
		Key:         m.Name,
		ID:          "mirror-" + url.QueryEscape(m.Name),
		Name:        plain(m.Name),
		Condition:   m.Condition,
		Schedule:    m.PackSchedule,
		Notes:       notesOf(m, vc),
		BackupNotes: backupNotes(m),
	}
	v.Tone, v.Head, v.Lead = headline(m, vc.hosts)
	v.Head = capitalize(v.Head)
	var lowSpace, caveats []string
	for _, b := range m.Backups {
		card := backupViewOf(b)
		v.Backups = append(v.Backups, card)
		switch card.Tone {
		case present.Bad:
			caveats = append(caveats, "backup "+plain(b.Name)+" is failing")
		case present.Warn:
			caveats = append(caveats, "backup "+plain(b.Name)+" needs attention")
		}
	}
	if len(caveats) > 0 && v.Tone != present.OK { // the headline is about a backend
		v.Notes = append(v.Notes, sentence(present.Join(caveats)))
	}
	if vc.blocked.waiting > 0 {
		caveats = slices.Insert(caveats, 0, "a client blocks commits")
	}
	for _, b := range m.Backends {
		v.Backends = append(v.Backends, backendViewOf(m, b, vc))
		if b.RoomWarning != "" {
			lowSpace = append(lowSpace, plain(b.Name))
		}
		if present.MayBeLost(b.State, b.Reason) {
			caveats = append(caveats, "backend "+plain(b.Name)+" may be lost")
		}
	}
	if len(lowSpace) > 0 {
		caveats = append(caveats, fmt.Sprintf("the disk of %s is nearly full", nameBackends(lowSpace)))
	}
	if n := len(pageWarnings(m)); n > 0 {
		caveats = append(caveats, fmt.Sprintf("there %s %s", are(n), present.Count(n, "warning", "warnings")))
	}
	if vc.verdict.foundDifferences() && vc.verdict.identical() {
		caveats = append(caveats, "blobs differ from a backup")
	} else if vc.verdict.foundDifferences() {
		subject, _ := vc.verdict.faults()
		caveats = append(caveats, cmp.Or(subject, "the backends differ"))
	}
	if len(caveats) > 0 && v.Tone == present.OK {
		v.Tone, v.Head = present.Warn, "Operational, but "+present.Join(caveats)
	}
	if m.Pack != nil {
		v.Tasks = append(v.Tasks, packTask(m))
	}
	if m.Scrub != nil && m.Scrub.Running == nil {
		v.NextScrub = m.Scrub.Next
	} else if m.Scrub != nil {
		w := verifyTask("Scrubbing", *m.Scrub.Running, m.Scrub.Started)
		if m.Scrub.Waits != "" {
			w.Text, w.Left = "waiting for a "+plain(m.Scrub.Waits), 0
		}
		v.Tasks = append(v.Tasks, w)
	}
	if vc.access != accessReadOnly {
		v.Actions = mirrorActions(m)
	}
	return v
}

func backendViewOf(m Mirror, b Backend, vc viewContext) backendView {
	v := backendView{Backend: b, Label: plain(b.Name), Where: plain(b.Place), Tone: present.BackendTone(b.State, b.Reason)}
	_, v.Behind = present.Lag(b.State, b.LagTransactions, present.Behind(vc.now, b.State, time.Duration(b.Lag), b.History))
	open := b.State == present.InSync || b.State == present.Recovering || b.State == present.Following // otherwise the sizes are stale
	if open && b.SizeBytes >= 0 {
		v.Size = plaintext.Size(b.SizeBytes)
	}
	if open && b.FreeBytes >= 0 {
		v.Free, v.Disk = plaintext.Size(b.FreeBytes), gaugeOf(b)
	}
	v.Kind = describeRole(b.Role)
	if b.State != present.Following && b.State != present.Standby && b.State != present.Recovering {
		v.Why = trimReason(b.Name, b.Reason)
	}
	host := vc.hosts[b.Name]
	v.host, v.Next = host.Name, nextStep(b, host.Name, vc.access)
	command := func(flags ...string) string {
		return plain(vc.target.Complete(cmdline.OnBackend("recover", b.Name, flags...)))
	}
	switch {
	case b.lostWith(host):
		v.Next = sentence(present.StartHost(host.Name))
	case b.State == present.Failed && vc.diverged[b.Name] != 0:
		v.Next = "If the transactions that exist only on this backend are not needed, roll them back. If the storage supports rollback, this command moves them to a file next to the data file:"
		v.Command = command("-rollback", "-wait")
	case vc.access == accessReadOnly && (b.State == present.Failed || b.State == present.Disabled):
		v.Command = command("-wait")
	}
	if b.RoomWarning != "" && v.Why == "" && v.Next == "" {
		v.Tone, v.Why, v.Next = present.Warn, sentence(b.RoomWarning), capitalize(hintLowSpace)+"."
	}
	if b.Successor != "" {
		v.Why = "This backend is needed until its replacement is in sync: " + plain(b.Successor)
	}
	if b.Recovery != nil {
		v.Work = new(recoveryTask(*b.Recovery))
	}
	if vc.access != accessReadOnly {
		v.Actions = slices.DeleteFunc(backendActions(m, b), func(a action) bool { return a.Op == OpRecover && b.lostWith(host) })
	}
	return v
}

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

// nextStep returns advice for the operator about a backend, or "".
func nextStep(b Backend, host string, level access) string {
	then := "click Recover."
	if level == accessReadOnly {
		then = "run:" // the command follows
	}
	look := "Check its disk and its server"
	switch {
	case host != "":
		look = "Check host " + plain(host) + " and its storage"
	case filepath.IsAbs(b.Place):
		look = "Check its disk"
	case b.Place != "":
		look = "Check its server"
	}
	switch {
	case present.MayBeLost(b.State, b.Reason):
		return capitalize(hintLastCopy) + "."
	case b.Held:
		return "Do what the error above says. Only to overwrite this backend where it is now, " + then
	case b.State == present.Failed && b.RoomWarning != "":
		return "Free space on its disk, fix any other error shown above, then " + then
	case b.State == present.Failed:
		return look + ", fix the error shown above, then " + then
	case b.State == present.Disabled:
		return "To return it to service, " + then
	case b.State == present.Suspect:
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
	v := &latestView{Commits: present.Rate(last.commits), Loads: present.Rate(last.loads), Lag: "none",
		Latency: formatLatency(latency, "unknown"), CommitLatency: formatLatency(last.commitLatency, "no commits")}
	v.Percentiles = percentileViewsOf(last)
	if lag >= time.Second {
		v.Lag = present.Duration(lag)
	}
	return v
}

func formatLatency(d time.Duration, unknown string) string {
	switch {
	case d >= time.Millisecond:
		return fmt.Sprintf("%.1f ms", d.Seconds()*1000)
	case d > 0:
		return fmt.Sprintf("%d µs", max(1, d.Microseconds()))
	}
	return unknown
}
