package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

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

// A machine may have several sites, each with a server of its own, and one may be down. So a verb asks
// the server that somebody has named and no other, and where nobody has named one it takes the
// service's for that of the default address only if people see whom it asks.

// controlVariable is the variable with the control's address for whoever names none. It is noControl where
// only -admin will do, as for a site whose configuration names no control.
const controlVariable = "ZEORAID_ADMIN"

// serviceControl is where the service of the Debian package has its control.
const serviceControl = "/run/zeoraid/control"

// controlDefaults are for who names no control.
type controlDefaults struct {
	set      *flag.FlagSet // tells whether -admin is given; nil: it is if it is not empty
	standard string        // the address that is asked
	service  string        // the socket of a service
}

// given tells whether the control is named on the command line.
func (f *controlFlags) given() bool {
	given := f.set == nil
	if f.set != nil {
		f.set.Visit(func(flag *flag.Flag) { given = given || flag.Name == "admin" })
	}
	return given && f.url != ""
}

// address returns where the control is, and whether somebody has said so.
func (f *controlFlags) address() (address string, named bool) {
	if f.given() {
		return f.url, true
	}
	if address := os.Getenv(controlVariable); address != "" {
		return address, true
	}
	return f.standard, false
}

// unnamed is the error of who asks a site that names no control, else nil.
func (f *controlFlags) unnamed() error {
	if address, _ := f.address(); address == noControl {
		return errors.New("no admin address is configured for this site")
	}
	return nil
}

// isService tells whether the service may be meant: err says that nobody listens at the default
// address, nobody has named another one, and there is a service.
func (f *controlFlags) isService(err error) bool {
	if _, named := f.address(); named || !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	info, err := os.Lstat(f.service)
	return err == nil && info.Mode().Type() == os.ModeSocket
}

// ask asks for the status. Monitoring must not hear that all is well of another server than the one that
// is down, so only people are told of the service instead.
func (e env) ask(ctx context.Context, f *controlFlags) (*admin.Status, error) {
	if err := f.unnamed(); err != nil {
		return nil, err
	}
	st, err := f.client().Status(ctx)
	if f.json || columnsOf(e.stdout) == 0 || !f.isService(err) {
		return st, err
	}
	say(e.stderr, "no server at %s; showing the service at %s:", f.standard, f.service)
	f.url, f.set = f.service, nil // also for the commands that are shown
	return f.client().Status(ctx)
}
