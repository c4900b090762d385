package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// The views other than the overview show personal data. If there is a token, the server renders
// their contents only for a request that has it. A browser first gets a form instead, and the script
// then repeats the request with the token.

// consoleTab is a view in the navigation.
type consoleTab struct {
	Name, Label string
	About       string
	perMirror   bool
	fill        func(*Server, *http.Request, *consoleView) *Failure
}

func consoleTabs() []consoleTab {
	return []consoleTab{
		{Name: "overview", Label: "Overview"},
		{"clients", "Clients", "A client that holds the commit lock comes first. Rates cover the last minute.", false, (*Server).fillClients},
		{"conflicts", "Conflicts", "The objects that make the most transactions fail. Recent failures weigh most.", false, (*Server).fillConflicts},
		{"usage", "Usage", "What occupies the space, what adds to it, and what a pack would free.", true, (*Server).fillUsage},
		{"transactions", "Transactions", "Newest first. Zope puts the request path into the description. Click an id to see what the transaction deleted.", true, (*Server).fillTransactions},
		{"verification", "Verification", "Whether the backends agree, and whether every reference leads to an object.", true, (*Server).fillVerification},
	}
}

// consoleView is the data of the selected view.
type consoleView struct {
	consoleTab
	Tabs    []consoleTab
	Mirror  string   // the selected one
	Mirrors []string // to choose from
	CanAct  bool
	Locked  bool // the request lacks the token
	Refused bool // it has a wrong one
	Failure *Failure
	Costly  bool // the failure has taken much work, which a refresh must not repeat
	Query   url.Values
	Kept    bool // the browser keeps the results that it has; see page.js
	status  Status
	target  cmdline.Target

	Clients      *clientsView
	Conflicts    *Conflicts
	Usage        *usageView
	Transactions *Transactions
	Deletion     *deletionView
	Verification *verificationView
	Unfinished   time.Time // see jobResults
	References   *referencesView
	Tasks        []taskView
	Actions      []action
}

// Link returns the URL of a view of a mirror. It names even the only mirror, because a reload may add another.
func (v consoleView) Link(view, mirror string) string {
	query := url.Values{"view": {view}}
	if v.serves(mirror) {
		query.Set("mirror", mirror)
	}
	return "?" + query.Encode()
}

func (v consoleView) serves(mirror string) bool {
	return slices.ContainsFunc(v.status.Mirrors, func(m Mirror) bool { return m.Name == mirror })
}

// HasResults reports whether the view shows results that a refresh leaves as they are. Its time then stays too.
func (v consoleView) HasResults() bool {
	return !v.Locked && (v.Kept || v.Costly || v.Transactions != nil || v.Deletion != nil)
}

// Command returns the command line with the given arguments that acts on the selected mirror.
func (v consoleView) Command(args ...string) string { return plain(v.target.Command(args...)) }

// Older returns the URL that continues the search for transactions.
func (v consoleView) Older() string {
	query := url.Values{"view": {v.Name}, "mirror": {v.Mirror}, "until": {v.Transactions.Next.String()}}
	for _, name := range []string{"user", "grep", "since", "zone", "limit"} {
		if value := v.Query.Get(name); value != "" {
			query.Set(name, value)
		}
	}
	return "?" + query.Encode()
}

// consoleViewOf returns the view that r selects. An unknown view is the overview.
func (s *Server) consoleViewOf(r *http.Request, st Status, level access) consoleView {
	query, tabs := r.URL.Query(), consoleTabs()
	v := consoleView{
		Tabs:   tabs,
		Query:  query,
		Mirror: query.Get("mirror"),
		CanAct: level != accessReadOnly,
		Kept:   query.Has("keep"),
		status: st,
	}
	v.consoleTab = tabs[max(0, slices.IndexFunc(tabs, func(t consoleTab) bool { return t.Name == query.Get("view") }))]
	if names := s.mirrorNames(); len(names) > 0 && v.perMirror {
		v.Mirror, v.Mirrors = cmp.Or(v.Mirror, names[0]), names
	}
	v.target = s.hintTarget(r, v.Mirror)
	switch why, standby := r.Context().Value(notForwardedKey{}).(string); {
	case v.fill == nil:
	case standby:
		v.Failure = &Failure{Text: why}
	case level == accessToken && !s.authenticated(r):
		v.Locked, v.Refused = true, presentsToken(r)
	case s.isStarting():
		v.Failure = &Failure{Text: "the server is starting"}
	case v.perMirror && s.entry(v.Mirror).mirror == nil:
		v.Failure = &Failure{Text: s.noMirror(v.Mirror)}
	default:
		v.Failure = v.fill(s, r, &v)
	}
	if v.Failure != nil {
		v.Failure = v.Failure.completed(v.target)
	}
	if !v.CanAct {
		v.Actions = nil
	}
	nameMirror(v.Mirror, v.Actions, st)
	return v
}

// maxClientRows bounds the clients on the page. Those that matter come first.
const maxClientRows = 200

type clientsView struct {
	Rows                 []clientRow
	Total, Waiting       int
	LoadRate, CommitRate float64
	Several              bool // storages
}

type clientRow struct {
	ZEOClient
	Tone       present.Tone
	Age, For   string
	Disconnect action
}

func (s *Server) fillClients(r *http.Request, v *consoleView) *Failure {
	list, f := s.clients("")
	if f != nil {
		return f
	}
	v.Clients = &clientsView{Total: len(list.Clients)}
	for i, c := range list.Clients {
		v.Clients.LoadRate += c.LoadRate
		v.Clients.CommitRate += c.CommitRate
		v.Clients.Several = v.Clients.Several || c.Storage != list.Clients[0].Storage
		if c.State == zeoserver.ClientWaiting {
			v.Clients.Waiting++
		}
		if i < maxClientRows {
			row := clientRowOf(c, list.Time)
			if s.entry(c.Storage).mirror != nil {
				row.Disconnect.Prefix = mirrorPrefix(c.Storage, v.status)
			}
			v.Clients.Rows = append(v.Clients.Rows, row)
		}
	}
	return nil
}

func clientRowOf(c ZEOClient, now time.Time) clientRow {
	row := clientRow{ZEOClient: c, Tone: present.Busy, Age: present.Duration(now.Sub(c.Connected))}
	switch took := now.Sub(c.Since); {
	case c.State == zeoserver.ClientIdle:
		row.Tone = present.Neutral
	case took < present.SlowLock:
	case c.State == zeoserver.ClientWaiting:
		row.Tone, row.For = present.Warn, present.Duration(took)
	default:
		row.Tone, row.For = present.Bad, present.Duration(took)
	}
	name := plain(cmp.Or(c.Label, c.Address))
	row.Disconnect = action{
		Op: OpDisconnect, Route: "disconnect", Body: Request{Client: c.ID}.String(), Label: "Disconnect", AriaLabel: "Disconnect " + name,
		Question: fmt.Sprintf("Disconnect %s?", name), Dangerous: true, Effects: []string{
			fmt.Sprintf("Connection %s from %s is closed. Its transaction is aborted, and its commit lock is released.", c.ID, plain(c.Address)),
			"A commit that is already finishing completes first. The client reconnects by itself.",
		},
	}
	return row
}

const (
	conflictRows = 10                     // they fit on two screens
	pagePathWait = 300 * time.Millisecond // a later refresh shows the other paths
)

func (s *Server) fillConflicts(r *http.Request, v *consoleView) (f *Failure) {
	v.Conflicts, f = s.conflicts(r.Context(), "", conflictRows, pagePathWait)
	return f
}

func (s *Server) fillTransactions(r *http.Request, v *consoleView) (f *Failure) {
	switch tid := v.Query.Get("tid"); {
	case v.Kept:
	case tid != "":
		v.Deletion, f = s.describeDeletion(r.Context(), v.Mirror, tid)
		v.Costly = f != nil && f.Kind == KindBusy
	default:
		for _, values := range v.Query { // a phone's keyboard or a paste adds spaces
			values[0] = strings.TrimSpace(values[0])
		}
		v.Transactions, f = s.searchTransactions(r.Context(), v.Mirror, v.Query)
	}
	return f
}

// objectView is an oid, with the button that finds its path if the page may offer one.
type objectView struct {
	OID  string
	Path *action
}

// Object returns the view of an oid, which may be an [OID] or its text.
func (v consoleView) Object(mirror string, oid any) objectView {
	o := objectView{OID: present.OID(fmt.Sprint(oid))}
	if v.CanAct && v.serves(mirror) {
		a := pathAction(mirror)
		a.Label, a.AriaLabel, a.Body = o.OID, "Find the path to "+o.OID, Request{OID: o.OID}.String()
		a.Question, a.Fields, a.Effects = "Path to "+o.OID, "", nil
		a.Prefix = mirrorPrefix(mirror, v.status)
		o.Path = &a
	}
	return o
}

func pathAction(mirror string) action {
	return action{
		Op:        OpPath,
		Mirror:    url.PathEscape(mirror),
		Label:     "Find an object",
		AriaLabel: "Find an object",
		Question:  "Path from the root",
		Fields:    "oid",
		Effects:   []string{"Shows how an object is reached from the root, for example one that a ConflictError or POSKeyError names."},
	}
}
