package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// The address of a command comes from the first of -admin, -config, $ZEORAID_ADMIN and $ZEORAID_CONFIG.
// Without any, it is the default address, or that of the packaged file (see meansPackagedServer).
// Whichever it is, the file's token and certificate are used only if the file has that address.

// configEnvVar names the configuration file of the admin commands. If it is set but empty, there is none.
const configEnvVar = "ZEORAID_CONFIG"

// siteConfig is the configuration file of admin commands without -config.
type siteConfig struct {
	named    string   // by configEnvVar
	packaged []string // the first that exists applies
}

func defaultSiteConfig() siteConfig {
	if path, ok := os.LookupEnv(configEnvVar); ok {
		return siteConfig{named: path}
	}
	return siteConfig{packaged: append([]string{"/etc/zeoraid/zeoraid.conf"}, containerConfigs()...)}
}

// containerConfigs returns the file of the image with ZEORAID_HOSTS, and that of the image or the chart.
func containerConfigs() []string { return []string{"/app/var/cluster.conf", "/app/etc/zeo.conf"} }

func (s siteConfig) path() string {
	for _, path := range s.packaged {
		if _, err := os.Stat(path); err == nil {
			return path
		}
	}
	return s.named
}

// adminSettings is what a command takes from a configuration file.
type adminSettings struct {
	path     string
	address  string // empty unless the file selects the server
	err      error  // why the file that should select the server cannot
	ssl      *config.TLS
	token    string
	tokenErr error              // matters only if the server asks for the token
	expect   *serverid.Identity // nil unless the user means the server of this file
}

func (s *adminSettings) expectOwnServer() {
	s.expect = new(config.LoadIdentity(s.path))
}

// configured reads the configuration file at its first call, which must follow the parsing of the flags.
func (f *adminFlags) configured() *adminSettings {
	if f.settings != nil {
		return f.settings
	}
	s := &adminSettings{path: cmp.Or(f.config, f.env.site.path())}
	f.settings = s
	if s.path == "" {
		return s
	}
	if f.config != "" {
		s.expectOwnServer()
	}
	address, named := f.givenAddress()
	selects := f.config != "" && !f.adminGiven() || f.env.site.named != "" && !named
	section, err := config.LoadAdmin(s.path, config.Options{})
	if err != nil {
		if selects {
			s.address, s.err = adminDisabled, fmt.Errorf("read the admin address: %w", err)
		}
		return s
	}
	own := daemon.AdminAddress(*section.Address)
	given, err := config.ParseAdminAddress(strings.TrimPrefix(address, "https://"))
	switch {
	case selects:
		s.address = own
	case err == nil && daemon.AdminAddress(given) == own:
	case section.Address.Host == "::" && given == config.Address{Host: "::1", Port: section.Address.Port}:
	case err == nil && !named && f.meansPackagedServer(given, section):
		s.address = own
		if !f.json {
			printLine(f.env.stderr, "using the server of %s, at %s", s.path, own)
		}
	default:
		return s
	}
	byVariable := f.env.site.named != "" && !f.adminGiven()
	if s.expect == nil && (byVariable || s.address != "") {
		s.expectOwnServer()
	}
	s.ssl = section.TLS
	if f.tokenFile == "" && section.TokenFile != "" {
		s.token, s.tokenErr = config.ReadToken(section.TokenFile)
	}
	return s
}

// meansPackagedServer reports whether a command without an address goes to the packaged server, although
// that does not have the default address. A script may have been written for another server there, which is
// down now. It must not report the health of the packaged one, or pack it, or send it the other's token.
func (f *adminFlags) meansPackagedServer(standard config.Address, packaged config.Admin) bool {
	watched := !f.json && terminalWidth(f.env.stdout) > 0
	if !watched && !f.reloads || f.tokenFile != "" && cmdline.Path(f.tokenFile) != packaged.TokenFile {
		return false
	}
	conn, err := net.DialTimeout(standard.Network(), standard.String(), cmp.Or(f.timeout, defaultTimeout))
	if err == nil {
		conn.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// tokenHint returns hint, or a better one if the server has refused because the file's token is unreadable.
func (f *adminFlags) tokenHint(err error, hint string) string {
	failure, refused := errors.AsType[*admin.Failure](err)
	if s := f.configured(); refused && failure.Kind == admin.KindForbidden && s.tokenErr != nil {
		// Without the advice to create a token, which the running server would not know.
		return fmt.Sprintf("run the command as a user who can read the token-file of %s: %v",
			s.path, cmp.Or(errors.Unwrap(s.tokenErr), s.tokenErr))
	}
	return hint
}
