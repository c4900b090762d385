package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// defaultTimeout is the default of the flag -timeout.
const defaultTimeout = 10 * time.Second

// adminFlags are the flags of the commands that call the admin API.
type adminFlags struct {
	url                    string
	mirrorNames, siteNames nameList
	token                  string
	tokenFile              string
	ssl                    config.TLS
	json, quiet            bool
	yes                    bool // skip the confirmation
	timeout                time.Duration
	adminDefaults

	oneOfSeveral bool // see only

	env      env
	config   string
	reloads  bool           // the command is reload, which only makes a server follow its own file
	settings *adminSettings // see configured
}

// registerServer registers the flags that locate the server and -json, without -mirror.
func (f *adminFlags) registerServer(set *flag.FlagSet) {
	f.registerConnection(set)
	set.BoolVar(&f.json, "json", false, "print one JSON object per line")
}

// registerConnection registers the flags that locate the server.
func (f *adminFlags) registerConnection(set *flag.FlagSet) {
	f.adminDefaults = adminDefaults{set: set, defaultURL: admin.DefaultURL, service: serviceSocket}
	set.StringVar(&f.url, "admin", admin.DefaultURL, "`ADDRESS` of the admin API: HOST:PORT, a local PORT, a Unix socket path or a URL.\n"+
		"$"+adminEnvVar+" overrides the default. If the default address refuses the connection,\n"+
		"reload and commands on a terminal use the server of the installed package")
	set.StringVar(&f.config, "config", "", "take the admin address, the token and the server's certificate from this configuration\n"+
		"`FILE`; by default $"+configEnvVar+", or the file of the installed package.\n"+
		"A server with other data than the file describes is refused")
	set.Func("token-file", "`FILE` with the admin API token, if the server's <admin> section sets token-file", func(path string) (err error) {
		f.tokenFile = path
		f.token, err = config.ReadToken(path)
		return err
	})
	sslFlags(set, &f.ssl)
	set.DurationVar(&f.timeout, "timeout", defaultTimeout, "maximum time without a response from the server")
}

func (f *adminFlags) client() admin.Client {
	address, _ := f.address()
	s := f.configured()
	secure, err := f.tls()
	if err != nil {
		address = adminDisabled // reportUnknown explains it
	}
	// A file's token must not go to $HTTP_PROXY, or follow a redirect.
	client := admin.Client{
		URL:      address,
		Patience: f.timeout,
		Token:    cmp.Or(f.token, s.token),
		TLS:      secure,
		Direct:   s.token != "",
	}
	*opening.Args(&client) = s.expect
	return client
}

// tls returns the HTTPS settings from the flags and the configuration file, or nil if there are none.
func (f *adminFlags) tls() (*tls.Config, error) {
	secure, err := config.Admin{TLS: f.configured().ssl}.ClientTLS(f.ssl)
	if err != nil {
		return nil, fmt.Errorf("load the TLS files: %w", err)
	}
	return secure, nil
}

// target returns the target of suggested commands. It has the mirror that the user has named, as a
// command on a server with several must.
func (f *adminFlags) target() cmdline.Target {
	address, named := f.address()
	if !named {
		address = cmdline.ImpliedAdmin
	}
	t := cmdline.Target{Admin: address, TokenFile: f.tokenFile, Mirror: f.mirror()}
	t.SSLAuthenticate, t.SSLCertificate, t.SSLKey = f.ssl.Authenticate, f.ssl.Certificate, f.ssl.Key
	if s := f.configured(); s.address != "" || s.ssl != nil {
		t.Admin, t.AdminConfig = cmdline.ImpliedAdmin, cmdline.Path(s.path)
	}
	return t
}

// withTarget returns a context in which the server's hints get the flags that the user has given.
func (f *adminFlags) withTarget(ctx context.Context) context.Context {
	return cmdline.NewContext(ctx, f.target())
}

// reportUnknown prints an error that leaves the result unknown, and returns the exit status.
func (e env) reportUnknown(f *adminFlags, command string, err error) int {
	kind, hint := kindUnknown, ""
	if u, ok := errors.AsType[*admin.UnreachableError](err); ok {
		hint = u.Hint
	} else if rejected, ok := errors.AsType[*admin.Failure](err); ok {
		kind, hint = rejected.Kind, rejected.Hint
	}
	hint = f.tokenHint(err, f.target().Complete(hint))
	if unnamed := f.checkEnabled(); unnamed != nil {
		err, hint = unnamed, "specify the server's admin address with -admin"
	} else if _, unusable := f.tls(); unusable != nil {
		err, hint = unusable, "check the flags -ssl-authenticate, -ssl-certificate and -ssl-key, and <ssl> in the configuration file"
	}
	if f.shouldTryService(err) {
		hint = "to reach the local service, add -admin " + plaintext.Typed(f.service)
	}
	if f.json {
		e.printJSON(f.jsonFailure(admin.Failure{Kind: kind, Text: err.Error(), Hint: hint}))
		return exitUnknown
	}
	printLine(e.stderr, "zeoraid %s: %v", command, err)
	e.printHint(hint)
	return exitUnknown
}

// A machine may run several servers, one of which may be down. A command therefore calls only the
// address that the user gave. Without an address, it falls back from the default address to the
// Debian service's socket only on a terminal, where the user sees which server responded.

// adminEnvVar is the environment variable that overrides the default admin address. A site without
// an admin address sets it to adminDisabled, which makes -admin mandatory.
const adminEnvVar = "ZEORAID_ADMIN"

// serviceSocket is the admin address of the Debian package's service.
const serviceSocket = "/run/zeoraid/control"

// adminDefaults determine the admin address if the user gives none.
type adminDefaults struct {
	set        *flag.FlagSet // shows whether -admin was given; if nil, a non-empty url counts as given
	defaultURL string
	service    string // the socket of the system service
}

// adminGiven reports whether the admin address was given on the command line.
func (f *adminFlags) adminGiven() bool {
	given := f.set == nil
	if f.set != nil {
		f.set.Visit(func(flag *flag.Flag) { given = given || flag.Name == "admin" })
	}
	return given && f.url != ""
}

// address returns the admin address, and whether the user has chosen it.
func (f *adminFlags) address() (address string, named bool) {
	if address := f.configured().address; address != "" {
		return address, true
	}
	return f.givenAddress()
}

// givenAddress is like address, but ignores configuration files.
func (f *adminFlags) givenAddress() (address string, named bool) {
	if f.adminGiven() {
		return f.url, true
	}
	if address := os.Getenv(adminEnvVar); address != "" {
		return address, true
	}
	return f.defaultURL, false
}

// checkEnabled returns an error if the site has no admin address.
func (f *adminFlags) checkEnabled() error {
	if address, _ := f.address(); address == adminDisabled {
		return cmp.Or(f.configured().err, errors.New("no admin address is configured for this site"))
	}
	return nil
}

// shouldTryService reports whether the user may have meant the system service: the default address
// refused the connection, no other address was given, and the service's socket exists.
func (f *adminFlags) shouldTryService(err error) bool {
	if _, named := f.address(); named || !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	info, err := os.Lstat(f.service)
	return err == nil && info.Mode().Type() == os.ModeSocket
}

// fetchStatus fetches the server's status. It falls back to the system service only on a terminal:
// monitoring must never get a healthy status from a server other than the one that is down.
func (e env) fetchStatus(ctx context.Context, f *adminFlags) (*admin.Status, error) {
	if err := f.checkEnabled(); err != nil {
		return nil, err
	}
	st, err := f.client().Status(f.withTarget(ctx))
	if f.json || terminalWidth(e.stdout) == 0 || !f.shouldTryService(err) {
		return st, err
	}
	printLine(e.stderr, "no server at %s; showing the service at %s:", f.defaultURL, f.service)
	f.url, f.set, f.settings = f.service, nil, nil // suggested commands use it too
	return f.client().Status(f.withTarget(ctx))
}
