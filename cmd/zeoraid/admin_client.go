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

// defaultTimeout is the default of maximum time without a response from the server.
const defaultTimeout = 10 * time.Second

// adminFlags are the flags of the verbs that talk to a running server.
type adminFlags struct {
	url, mirror string
	token       string
	tokenFile   string
	json, quiet bool
	yes         bool // skip the confirmation
	timeout     time.Duration
	adminDefaults
}

func (f *adminFlags) register(set *flag.FlagSet) {
	f.registerServer(set)
	set.StringVar(&f.mirror, "mirror", "", "`NAME` of the mirror, if the server has several")
}

// registerServer registers what tells where the server is, for verbs that are about no
// mirror.
func (f *adminFlags) registerServer(set *flag.FlagSet) {
	f.adminDefaults = adminDefaults{set: set, defaultURL: admin.DefaultURL, service: serviceSocket}
	set.StringVar(&f.url, "admin", admin.DefaultURL, "`ADDRESS` of the admin API: HOST:PORT, a local PORT, a Unix socket path or a URL.\n"+
		"$"+adminEnvVar+" overrides the default. If the default address refuses the connection,\n"+
		"status and details on a terminal try the service's socket, "+serviceSocket)
	set.Func("token-file", "`FILE` with the admin API token, if the server's <admin> section sets token-file", func(path string) (err error) {
		f.tokenFile = path
		f.token, err = config.ReadToken(path)
		return err
	})
	set.BoolVar(&f.json, "json", false, "print one JSON object per line")
	set.DurationVar(&f.timeout, "timeout", defaultTimeout, "maximum time without a response from the server")
}

func (f *adminFlags) client() admin.Client {
	address, _ := f.address()
	return admin.Client{URL: address, Patience: f.timeout, Token: f.token}
}

// repeatFlags returns the flags with which another verb reaches m, one of some mirrors of the server.
func (f *adminFlags) repeatFlags(m admin.Mirror, mirrors int) string {
	flags := ""
	add := func(name, value string) { flags += " -" + name + " " + plaintext.Typed(value) }
	if f.adminGiven() {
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

// selectMirror returns the mirror that a verb is about.
func (f *adminFlags) selectMirror(st *admin.Status) (*admin.Mirror, error) {
	var names []string
	for i := range st.Mirrors {
		if st.Mirrors[i].Name == f.mirror || f.mirror == "" && len(st.Mirrors) == 1 {
			return &st.Mirrors[i], nil
		}
		names = append(names, st.Mirrors[i].Name)
	}
	switch {
	case len(names) == 0 && st.Cluster != nil:
		return nil, errors.New(noMirrorReason(st.Cluster))
	case len(names) == 0:
		return nil, errors.New("the server has no mirror")
	case f.mirror == "":
		return nil, fmt.Errorf("the server has several mirrors, choose one with -mirror: %s", strings.Join(names, ", "))
	}
	return nil, fmt.Errorf("the server has no mirror %q; available mirrors: %s", f.mirror, strings.Join(nearest.First(f.mirror, names), ", "))
}

// reportUnknown tells that nothing can be told, and returns the exit status for that.
func (e env) reportUnknown(f *adminFlags, command string, err error) int {
	hint := ""
	if u, ok := errors.AsType[*admin.UnreachableError](err); ok {
		hint = u.Hint
	}
	if unnamed := f.checkEnabled(); unnamed != nil {
		err, hint = unnamed, "specify the server's admin address with -admin"
	}
	if f.shouldTryService(err) {
		hint = "to reach the local service, add -admin " + plaintext.Typed(f.service)
	}
	if f.json {
		e.printJSON(jsonFailure{Failure: admin.Failure{Kind: "unknown", Text: err.Error(), Hint: hint}})
		return exitUnknown
	}
	printLine(e.stderr, "zeoraid %s: %v", command, err)
	e.printHint(hint)
	return exitUnknown
}

// jsonFailure is the line of JSON where there is no other.
type jsonFailure struct {
	Failure admin.Failure `json:"failure"`
}

// A machine may have several sites, each with a server of its own, and one may be down. So a verb asks
// the server that somebody has named and no other, and where nobody has named one it takes the
// service's for that of the default address only if people see whom it asks.

// adminEnvVar is the variable with the control's address for whoever names none. It is adminDisabled where
// only -admin will do, as for a site whose configuration names no control.
const adminEnvVar = "ZEORAID_ADMIN"

// serviceSocket is where the service of the Debian package has its control.
const serviceSocket = "/run/zeoraid/control"

// adminDefaults are for who names no control.
type adminDefaults struct {
	set        *flag.FlagSet // tells whether -admin is given; nil: it is if it is not empty
	defaultURL string        // the address that is asked
	service    string        // the socket of a service
}

// adminGiven tells whether the control is named on the command line.
func (f *adminFlags) adminGiven() bool {
	given := f.set == nil
	if f.set != nil {
		f.set.Visit(func(flag *flag.Flag) { given = given || flag.Name == "admin" })
	}
	return given && f.url != ""
}

// address returns where the control is, and whether somebody has said so.
func (f *adminFlags) address() (address string, named bool) {
	if f.adminGiven() {
		return f.url, true
	}
	if address := os.Getenv(adminEnvVar); address != "" {
		return address, true
	}
	return f.defaultURL, false
}

// checkEnabled is the error of who asks a site that names no control, else nil.
func (f *adminFlags) checkEnabled() error {
	if address, _ := f.address(); address == adminDisabled {
		return errors.New("no admin address is configured for this site")
	}
	return nil
}

// shouldTryService tells whether the service may be meant: err says that nobody listens at the default
// address, nobody has named another one, and there is a service.
func (f *adminFlags) shouldTryService(err error) bool {
	if _, named := f.address(); named || !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	info, err := os.Lstat(f.service)
	return err == nil && info.Mode().Type() == os.ModeSocket
}

// fetchStatus asks for the status. Monitoring must not hear that all is well of another server than the one that
// is down, so only people are told of the service instead.
func (e env) fetchStatus(ctx context.Context, f *adminFlags) (*admin.Status, error) {
	if err := f.checkEnabled(); err != nil {
		return nil, err
	}
	st, err := f.client().Status(ctx)
	if f.json || terminalWidth(e.stdout) == 0 || !f.shouldTryService(err) {
		return st, err
	}
	printLine(e.stderr, "no server at %s; showing the service at %s:", f.defaultURL, f.service)
	f.url, f.set = f.service, nil // also for the commands that are shown
	return f.client().Status(ctx)
}
