package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/nearest"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// patience is the default of maximum time without a response from the server.
const patience = 10 * time.Second

// controlFlags are the flags of the verbs that talk to a running server.
type controlFlags struct {
	url, mirror string
	token       string
	tokenFile   string
	json, quiet bool
	yes         bool // skip the confirmation
	timeout     time.Duration
	controlDefaults
}

func (f *controlFlags) register(set *flag.FlagSet) {
	f.registerServer(set)
	set.StringVar(&f.mirror, "mirror", "", "`NAME` of the mirror, if the server has several")
}

// registerServer registers what tells where the server is, for verbs that are about no
// mirror.
func (f *controlFlags) registerServer(set *flag.FlagSet) {
	f.controlDefaults = controlDefaults{set: set, standard: admin.DefaultURL, service: serviceControl}
	set.StringVar(&f.url, "admin", admin.DefaultURL, "`ADDRESS` of the admin API: HOST:PORT, a local PORT, a Unix socket path or a URL.\n"+
		"$"+controlVariable+" overrides the default. If the default address refuses the connection,\n"+
		"status and details on a terminal try the service's socket, "+serviceControl)
	set.Func("token-file", "`FILE` with the admin API token, if the server's <admin> section sets token-file", func(path string) (err error) {
		f.tokenFile = path
		f.token, err = config.ReadToken(path)
		return err
	})
	set.BoolVar(&f.json, "json", false, "print one JSON object per line")
	set.DurationVar(&f.timeout, "timeout", patience, "maximum time without a response from the server")
}

func (f *controlFlags) client() admin.Client {
	address, _ := f.address()
	return admin.Client{URL: address, Patience: f.timeout, Token: f.token}
}

// again returns the flags with which another verb reaches m, one of some mirrors of the server.
func (f *controlFlags) again(m admin.Mirror, mirrors int) string {
	flags := ""
	add := func(name, value string) { flags += " -" + name + " " + plaintext.Typed(value) }
	if f.given() {
		add("admin", f.url)
	}
	if f.tokenFile != "" {
		add("token-file", f.tokenFile)
	}
	if f.mirror != "" || mirrors > 1 {
		add("mirror", m.Name)
	}
	return flags
}

// parseMixed is parse for verbs whose flags may stand before and after the other
// arguments, which it returns.
func (e env) parseMixed(set *flag.FlagSet, args []string, least, most int) (rest []string, status int, ok bool) {
	for {
		if status, ok := e.parse(set, args, 0, len(args)); !ok {
			return nil, status, false
		}
		left := set.Args()
		if read := len(args) - len(left); len(left) == 0 || read > 0 && args[read-1] == "--" {
			rest = append(rest, left...)
			break
		}
		rest, args = append(rest, left[0]), left[1:]
	}
	if !counts(set, rest, least, most) {
		return nil, exitUnknown, false
	}
	return rest, 0, true
}

// choose returns the mirror that a verb is about.
func (f *controlFlags) choose(st *admin.Status) (*admin.Mirror, error) {
	var names []string
	for i := range st.Mirrors {
		if st.Mirrors[i].Name == f.mirror || f.mirror == "" && len(st.Mirrors) == 1 {
			return &st.Mirrors[i], nil
		}
		names = append(names, st.Mirrors[i].Name)
	}
	switch {
	case len(names) == 0 && st.Cluster != nil:
		return nil, errors.New(unserved(st.Cluster))
	case len(names) == 0:
		return nil, errors.New("the server has no mirror")
	case f.mirror == "":
		return nil, fmt.Errorf("the server has several mirrors, choose one with -mirror: %s", strings.Join(names, ", "))
	}
	return nil, fmt.Errorf("the server has no mirror %q; available mirrors: %s", f.mirror, strings.Join(nearest.First(f.mirror, names), ", "))
}

// operate has the server do something and shows how far it is. It returns the exit
// status.
func (e env) operate(ctx context.Context, f *controlFlags, op admin.Op, q admin.Request) int {
	client := f.client()
	st, err := client.Status(ctx)
	if err != nil {
		return e.unknown(f, string(op), err)
	}
	m, err := f.choose(st)
	if err != nil {
		return e.unknown(f, string(op), err)
	}
	if loss := discards(op, q, m.Name); loss != "" && !e.confirm(ctx, f.yes, loss) {
		return exitUnknown
	}
	p := e.progress(strings.TrimSpace(string(op)+" "+q.Backend), f.quiet || f.json)
	end, err := client.Do(ctx, m.Name, op, q, func(msg admin.Message) {
		if f.json {
			e.line(msg)
			return
		}
		p.message(msg)
	})
	p.end()
	if err != nil {
		if ctx.Err() != nil && op != admin.OpVerify {
			err = fmt.Errorf("interrupted; an operation that has started continues on the server: %w", err)
		}
		return e.unknown(f, string(op), err)
	}
	if !f.json {
		if op == admin.OpPack && !q.DryRun && end.Failure == nil {
			end.Text += f.packed(ctx, q, end)
		}
		e.verdict(op, end)
	}
	switch {
	case end.Failure == nil && end.Report != nil && end.Report.Alone():
		return exitUnknown // whether it is whole cannot be told
	case end.Failure == nil:
		return exitClean
	case end.Failure.Kind == admin.KindInvalid:
		return exitUnknown // wrong usage, though only the server could tell
	}
	return exitFindings
}

// operateOnBackend parses args, which must name one backend and whose flags fill in f and q, and
// then runs op on that backend.
func (e env) operateOnBackend(ctx context.Context, f *controlFlags, args []string, op admin.Op, q *admin.Request) int {
	names, status, ok := e.parseMixed(f.set, args, 1, 1)
	if !ok {
		return status
	}
	q.Backend = names[0]
	return e.operate(ctx, f, op, *q)
}

// verdict writes what came of an operation.
func (e env) verdict(op admin.Op, end *admin.Message) {
	if r := end.Report; r != nil {
		for _, finding := range r.Listed {
			say(e.stdout, "%s", findingText(finding))
		}
		if more := r.Findings - int64(len(r.Listed)); more > 0 {
			say(e.stdout, "and %s", counted(more, "more finding", "more findings"))
		}
		say(e.stdout, "%s and %s of %s compared", counted(r.Transactions, "transaction", "transactions"),
			counted(r.Objects, "object", "objects"), counted(int64(len(r.Backends)), "backend", "backends"))
	}
	if end.Estimate != nil {
		e.estimate(end.Estimate)
	}
	if end.Failure == nil {
		say(e.stdout, "%s: %s", op, end.Text)
		e.hint(end.Hint)
		return
	}
	say(e.stderr, "zeoraid %s: %s", op, end.Failure.Text)
	e.hint(end.Failure.Hint)
}

// unknown tells that nothing can be told, and returns the exit status for that.
func (e env) unknown(f *controlFlags, verb string, err error) int {
	hint := ""
	if u, ok := errors.AsType[*admin.UnreachableError](err); ok {
		hint = u.Hint
	}
	if unnamed := f.unnamed(); unnamed != nil {
		err, hint = unnamed, "specify the server's admin address with -admin"
	}
	if f.isService(err) {
		hint = "to reach the local service, add -admin " + plaintext.Typed(f.service)
	}
	if f.json {
		e.line(failed{Failure: admin.Failure{Kind: "unknown", Text: err.Error(), Hint: hint}})
		return exitUnknown
	}
	say(e.stderr, "zeoraid %s: %v", verb, err)
	e.hint(hint)
	return exitUnknown
}

// failed is the line of JSON where there is no other.
type failed struct {
	Failure admin.Failure `json:"failure"`
}

// line is sayJSON to the standard output.
func (e env) line(v any) { sayJSON(e.stdout, v) }

// The bar on a terminal shrinks between these widths to leave room for the text.
const (
	minBarWidth = 10
	maxBarWidth = 30
)

// message shows a line of the server's.
func (p *progress) message(m admin.Message) {
	switch {
	case m.Type == admin.TypeBegin && m.Joined:
		say(p.stderr, "%s: already in progress", p.name)
	case m.Type == admin.TypeProgress:
		p.show(func() string { return p.name + ": " + p.describe(m) })
	}
}

// describe says how far it is: with a bar where that is known, and people look.
func (p *progress) describe(m admin.Message) string {
	text := m.Text
	if r := m.Recovery; r != nil {
		done, total, bytes := recovered(r)
		switch {
		case total <= 0:
			return text
		case bytes:
			text = fmt.Sprintf("%d%% of %.1f MiB, %.1f MiB/s", done*100/total, mib(total), r.Rate/(1<<20))
		default:
			text = fmt.Sprintf("%d%% of %s, %.1f MiB copied", done*100/total, counted(total, "transaction", "transactions"), mib(r.Bytes))
		}
		if r.Left > 0 {
			text += fmt.Sprintf(", %v left", r.Left.Round(time.Second))
		}
	}
	if done, known := p.share(m); known && p.terminal {
		width := min(max(p.width()-cells(p.name+": [] "+text), minBarWidth), maxBarWidth)
		n := int(min(1, max(0, done)) * float64(width))
		text = "[" + strings.Repeat("#", n) + strings.Repeat(".", width-n) + "] " + text
	}
	return text
}

// recovered tells how much of a recovery is done, in bytes where the size of what is to be
// copied is known, else in transactions; total is 0 where neither is. Storages that do not
// tell sizes count as 0 bytes.
func recovered(r *admin.Recovery) (done, total int64, bytes bool) {
	switch {
	case r.BytesToDo > 0 || r.BytesToDo == 0 && r.TransactionsToDo == 0:
		return r.Bytes, r.Bytes + r.BytesToDo, true
	case r.TransactionsToDo > 0:
		return r.Transactions, r.Transactions + r.TransactionsToDo, false
	}
	return 0, 0, false
}

// share tells which part of the work is done. A recovery goes by bytes. A verification
// goes by the time that the compared transactions span, and is half done when it has
// come to the objects, whose number is not known. A pack goes by its steps, the backends
// that are packed among them.
func (p *progress) share(m admin.Message) (done float64, known bool) {
	switch {
	case m.Recovery != nil:
		done, total, _ := recovered(m.Recovery)
		return float64(done) / float64(max(1, total)), total > 0
	case m.Verify != nil && m.Verify.Phase == string(raidstorage.VerifyObjects):
		return 0.5, true
	case m.Verify != nil && m.Verify.TID != 0:
		if p.first == 0 {
			p.first = m.Verify.TID
		}
		span := float64(m.Verify.Through - p.first)
		return float64(m.Verify.TID-p.first) / span / 2, span > 0
	case m.Pack != nil:
		through := float64(len(m.Pack.Packed) + len(m.Pack.Failed))
		switch raidstorage.PackPhase(m.Pack.Phase) {
		case raidstorage.PackPacking:
			return (1 + through/(through+1)) / 3, true
		case raidstorage.PackComparing:
			return 2.0 / 3, true
		}
		return 0, true
	}
	return 0, false
}
