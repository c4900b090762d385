package admin

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// The page is made here, in words, from the Status that programs get too: the script only puts
// the new page in the old one's place, and who has no script sees the same.

// tone is how good something is. The page has a sign for each beside the colour.
type tone string

const (
	toneWell tone = "well"
	toneCalm tone = "calm" // neither good nor bad
	toneWork tone = "work" // something is being done about it
	toneWarn tone = "warn"
	toneBad  tone = "bad"
)

// The states of a backend, as Backend.State has them.
const (
	failed     = "failed"
	inSync     = "in sync"
	suspect    = "suspect"
	recovering = "recovering"
	disabled   = "disabled"
	following  = "following"
	standby    = "standby"
)

// pageView is what the template gets.
type pageView struct {
	Host    string
	Build   string // of the page's files: another one needs the whole page again
	Time    time.Time
	Title   string
	Tone    tone
	Acts    acting
	Mirrors []mirrorView
	Served  []Served
	Cluster *clusterView // nil: there is none
}

// clusterView tells who serves the mirrors.
type clusterView struct {
	Tone  tone
	Head  string
	Lead  string
	Notes []string // what else an operator must know
	Hosts []ClusterHost
}

// acting says what the buttons of the page need.
type acting string

const (
	actsFreely  acting = "freely"
	actsByToken acting = "token"
	actsNever   acting = "never" // it only shows
)

type mirrorView struct {
	Name      string
	Condition string // the word that the commands have
	Tone      tone
	Head      string // how it is, in a few words
	Lead      string // what that means
	Notes     []string
	Copies    []copyView
	Work      []workView
	Actions   []action
	News      []news
	Now       *nowView
}

// nowView has the latest numbers, which the charts go on from.
type nowView struct{ Commits, Loads, Latency, Lag string }

type copyView struct {
	Backend
	Label   string // its name as text
	Where   string
	Size    string
	Free    string
	Tone    tone
	Kind    string // what it is for, if it is no full copy
	Behind  string
	Why     string
	Next    string
	Command string // to type then, where there is no button
	Work    *workView
	Actions []action
}

// workView is something under way.
type workView struct {
	Title string
	Text  string
	Part  float64 // how much is done, 0 to 1; -1 where that cannot be known
	Left  string  // the time, "" where that cannot be known
	Since time.Time
}

// Percent is for people.
func (w workView) Percent() int { return int(100 * w.Part) }

// view makes the page.
func (s *Server) view(r *http.Request) pageView {
	st, acts := s.statusFor(r), s.acts(r)
	v := pageView{Host: plain(s.host), Build: s.assets.build, Time: st.Time, Tone: toneWell, Acts: acts, Served: st.Servers}
	for _, m := range st.Mirrors {
		view := viewOf(m, visit{
			acts: acts, flags: flagsFor(r, m, len(st.Mirrors)), compared: s.records[m.Name].latest(m),
			diverged: s.cfg.Mirrors[m.Name].Status().Membership.Told,
		})
		samples, noted := s.records[m.Name].recorded()
		view.News, view.Now = newsOf(m, noted), nowOf(samples)
		if running := s.verifications(m); len(running) > 0 {
			view.Work = append(view.Work, running...)
			view.Actions = slices.DeleteFunc(view.Actions, func(a action) bool { return a.Op == OpVerify }) // one at a time
		}
		if st.Cluster != nil && st.Cluster.EtcdWarning != "" {
			view.Notes = append(view.Notes, capital(plain(st.Cluster.EtcdWarning))+".")
			if view.Tone == toneWell {
				view.Tone, view.Head = toneWarn, "Operational, but etcd needs attention"
			}
		}
		if len(v.Mirrors) == 0 || badness(view.Tone) > badness(v.Tone) {
			v.Tone, v.Title = view.Tone, view.Head
		}
		v.Mirrors = append(v.Mirrors, view)
	}
	slices.SortStableFunc(v.Mirrors, func(a, b mirrorView) int { return badness(b.Tone) - badness(a.Tone) })
	if len(v.Mirrors) == 0 {
		v.Tone, v.Title = toneCalm, "No mirror"
	}
	if st.Cluster != nil {
		v.Cluster = clusterOf(*st.Cluster, st.Time)
		if len(v.Mirrors) == 0 {
			v.Tone, v.Title = v.Cluster.Tone, v.Cluster.Head
			if text := st.Cluster.EtcdWarning; text != "" {
				v.Cluster.Notes = append(v.Cluster.Notes, capital(plain(text))+".")
			}
		}
	}
	return v
}

func clusterOf(c Cluster, now time.Time) *clusterView {
	v := &clusterView{Tone: toneWell, Hosts: c.Hosts}
	switch cluster.Role(c.Role) {
	case cluster.Leads:
		v.Head = fmt.Sprintf("Host %s has been the leader for %s", plain(c.Leader), lasting(now.Sub(c.Led)))
		if !slices.ContainsFunc(c.Hosts, func(h ClusterHost) bool { return h.State == string(cluster.StandsBy) }) {
			v.Notes = append(v.Notes, fmt.Sprintf("No standby can take over if host %s fails.", plain(c.Leader)))
		}
		if c.Error != "" {
			v.Notes = append(v.Notes, capital(plain(c.Error))+".")
		}
	case cluster.StandsBy:
		v.Tone, v.Head, v.Lead = toneCalm, fmt.Sprintf("Host %s is the leader", plain(c.Leader)), "Mirror status is unavailable here: "+plain(c.Reason)+"."
	case cluster.TakingOver:
		v.Tone, v.Head, v.Lead = toneWork, fmt.Sprintf("Host %s is taking over", plain(c.Host)), "Clients wait until it has opened the backends."
		if c.PreviousFailure != "" {
			v.Lead += " Previous attempt: " + plain(c.PreviousFailure) + "."
		}
	default:
		v.Tone, v.Head, v.Lead = toneBad, "No leader", "The database is unavailable: "+plain(c.Reason)+"."
	}
	return v
}

func badness(t tone) int {
	return slices.Index([]tone{toneWell, toneCalm, toneWork, toneWarn, toneBad}, t)
}

func viewOf(m Mirror, by visit) mirrorView {
	v := mirrorView{Name: plain(m.Name), Condition: m.Condition, Notes: notesOf(m, by)}
	v.Tone, v.Head, v.Lead = headline(m)
	var crowded, but []string
	for _, b := range m.Backends {
		v.Copies = append(v.Copies, copyOf(m, b, by))
		if b.RoomWarning != "" {
			crowded = append(crowded, plain(b.Name))
		}
		if mayBeLost(b) {
			but = append(but, plain(b.Name)+" may be lost")
		}
	}
	if len(crowded) > 0 {
		but = append(but, fmt.Sprintf("the disk of %s is nearly full", named(crowded)))
	}
	if n := len(pageWarnings(m)); n > 0 {
		but = append(but, fmt.Sprintf("there %s %s", are(n), counted(int64(n), "warning", "warnings")))
	}
	if by.compared.differ() {
		but = append(but, "the backends differ")
	}
	if len(but) > 0 && v.Tone == toneWell {
		v.Tone, v.Head = toneWarn, "Operational, but "+named(but)
	}
	if m.Pack != nil {
		v.Work = append(v.Work, packWork(m))
	}
	if m.Scrub != nil && m.Scrub.Running != nil {
		w := verifyWork("Scrubbing", *m.Scrub.Running, 0, m.Scrub.Started)
		if m.Scrub.Waits != "" {
			w.Text = "waiting for a " + plain(m.Scrub.Waits)
		}
		v.Work = append(v.Work, w)
	}
	if by.acts != actsNever {
		v.Actions = mirrorActions(m)
	}
	return v
}

func copyOf(m Mirror, b Backend, by visit) copyView {
	v := copyView{Backend: b, Label: plain(b.Name), Where: plain(b.Place), Tone: toneOf(b), Behind: behind(b)}
	open := b.State == inSync || b.State == recovering || b.State == following // else that was another time
	if open && b.SizeBytes >= 0 {
		v.Size = plaintext.Size(b.SizeBytes)
	}
	if open && b.FreeBytes >= 0 {
		v.Free = plaintext.Size(b.FreeBytes)
	}
	v.Kind = kind(b.Role)
	if b.State != following && b.State != standby && b.State != recovering {
		v.Why = reason(b.Name, b.Reason)
	}
	v.Next = next(b, by.acts)
	if mayBeLost(b) {
		v.Tone = toneBad
	}
	command := "zeoraid recover " + plain(plaintext.Typed(b.Name))
	switch {
	case b.State == failed && by.diverged[b.Name] != 0:
		v.Next = "If the transactions that exist only on this backend are not needed, roll them back. If the storage supports rollback, this command moves them to a file next to the data file:"
		v.Command = command + " -rollback -wait" + by.flags
	case by.acts == actsNever && (b.State == failed || b.State == disabled):
		v.Command = command + " -wait" + by.flags
	}
	if b.RoomWarning != "" && v.Why == "" && v.Next == "" {
		v.Tone, v.Why, v.Next = toneWarn, capital(plain(b.RoomWarning))+".", capital(hintRoom)+"."
	}
	if b.Successor != "" {
		v.Why = "This backend is needed until its replacement is in sync: " + plain(b.Successor)
	}
	if b.Recovery != nil {
		w := recoveryWork(*b.Recovery)
		v.Work = &w
	}
	if by.acts != actsNever {
		v.Actions = copyActions(m, b)
	}
	return v
}

// mayBeLost is raidstorage.BackendStatus.MayBeLost.
func mayBeLost(b Backend) bool { return b.State == inSync && b.Reason != "" }

// kind says what a backend is for, if it is no full copy.
func kind(role string) string {
	switch role {
	case raidstorage.RoleAsync.String():
		return "an asynchronous backend"
	case raidstorage.RoleSpare.String():
		return "a spare"
	}
	return ""
}

func toneOf(b Backend) tone {
	switch b.State {
	case inSync, following:
		return toneWell
	case recovering:
		return toneWork
	case standby:
		return toneCalm
	case suspect, disabled:
		return toneWarn
	}
	return toneBad
}

// behind tells what a backend lacks.
func behind(b Backend) string {
	switch {
	case b.State == inSync, b.LagTransactions == 0 && b.State != standby:
		return "none"
	case b.State == standby:
		return ""
	case b.LagTransactions < 0 && b.Lag <= 0:
		return "unknown"
	case b.LagTransactions < 0:
		return lasting(b.Lag)
	case b.Lag < time.Second:
		return counted(b.LagTransactions, "commit", "commits")
	}
	return fmt.Sprintf("%s, %s", counted(b.LagTransactions, "commit", "commits"), lasting(b.Lag))
}

// next says what a person can do about a backend, "" for nothing.
func next(b Backend, acts acting) string {
	then := "click Recover."
	if acts == actsNever {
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
		return capital(hintLast) + "."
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

func nowOf(samples []sample) *nowView {
	if len(samples) == 0 {
		return nil
	}
	last := samples[len(samples)-1]
	var latency, lag time.Duration
	for _, c := range last.copies {
		latency, lag = max(latency, c.latency), max(lag, c.lag)
	}
	v := &nowView{Commits: rate(last.commits), Loads: rate(last.loads), Latency: "unknown", Lag: "none"}
	switch {
	case latency >= time.Millisecond:
		v.Latency = fmt.Sprintf("%.1f ms", latency.Seconds()*1000)
	case latency > 0:
		v.Latency = fmt.Sprintf("%d µs", max(1, latency.Microseconds()))
	}
	if lag >= time.Second {
		v.Lag = lasting(lag)
	}
	return v
}

// recoveryWork tells how far a recovery is. Bytes tell more than transactions, which are of all
// sizes; storages that do not know sizes count as 0 bytes.
func recoveryWork(r Recovery) workView {
	w := workView{Title: "Resyncing", Since: r.Started, Part: -1}
	switch raidstorage.RecoveryPhase(r.Phase) {
	case raidstorage.PhaseCompare:
		w.Text = "comparing with the other backends"
		return w
	case raidstorage.PhaseJoin:
		w.Text = "caught up, joining the in-sync set"
		return w
	case raidstorage.PhaseAlign:
		w.Text = "packing to match the other backends"
		return w
	}
	w.Text = fmt.Sprintf("%s copied", counted(r.Transactions, "transaction", "transactions"))
	if r.Bytes > 0 {
		w.Text = plaintext.Size(r.Bytes) + " copied"
	}
	switch {
	case r.BytesToDo > 0:
		w.Part = float64(r.Bytes) / float64(r.Bytes+r.BytesToDo)
		w.Text = fmt.Sprintf("%s of %s copied", plaintext.Size(r.Bytes), plaintext.Size(r.Bytes+r.BytesToDo))
	case r.TransactionsToDo > 0:
		w.Part = float64(r.Transactions) / float64(r.Transactions+r.TransactionsToDo)
	}
	if r.Left > 0 && w.Part >= 0 {
		w.Left = lasting(r.Left)
	}
	return w
}

// packWork tells at which step a pack is. How long one takes only the storages know.
func packWork(m Mirror) workView {
	p := m.Pack
	w := workView{Title: "Packing", Since: p.Started, Part: -1}
	switch raidstorage.PackPhase(p.Phase) {
	case raidstorage.PackWaiting:
		w.Text = "waiting for " + plain(p.Reason)
		if p.Reason == "" {
			w.Text = "starting"
		}
	case raidstorage.PackFinding:
		w.Text = "finding unreferenced objects"
	case raidstorage.PackPreparing:
		w.Text = "writing the packed files"
	case raidstorage.PackPacking:
		w.Text = fmt.Sprintf("%d of %d backends packed", len(p.Packed), len(m.Membership.InSync))
	case raidstorage.PackComparing:
		w.Text = fmt.Sprintf("comparing the packed backends: %s so far", counted(p.Compared, "object", "objects"))
	}
	if len(p.Failed) > 0 {
		w.Text += "; failed on " + plain(named(p.Failed))
	}
	return w
}

// verifyWork tells how far a verification is. It first compares the transactions, whose time
// tells how many are left if the first one's is known, then the objects, which nobody has
// counted.
func verifyWork(title string, v Verify, first TID, since time.Time) workView {
	w := workView{Title: title, Since: since, Part: -1}
	if v.Phase == string(raidstorage.VerifyObjects) {
		w.Text = fmt.Sprintf("step 2 of 2: %s compared", counted(v.Objects, "object", "objects"))
	} else {
		w.Text = fmt.Sprintf("step 1 of 2: %s compared", counted(v.Transactions, "transaction", "transactions"))
		if first != 0 && v.Through > first && v.TID >= first {
			w.Part = float64(v.TID-first) / float64(v.Through-first)
		}
	}
	if v.Findings > 0 {
		w.Text += ", " + counted(v.Findings, "difference", "differences")
	}
	return w
}

// verifications returns those that somebody has asked for and that are under way.
func (s *Server) verifications(m Mirror) (all []workView) {
	for _, j := range s.allJobs() {
		if j.key.op != OpVerify || j.key.mirror != m.Name {
			continue
		}
		w := workView{Title: "Verifying", Text: "starting", Part: -1, Since: j.started}
		if latest, first := j.verifying(); latest != nil {
			w = verifyWork(w.Title, *latest, first, j.started)
		}
		all = append(all, w)
	}
	return all
}
