package main

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// writeAdminConfig writes the files of a server with a token and an admin socket.
func writeAdminConfig(t *testing.T) (conf, socket, token string) {
	dir := testutil.ShortDir(t)
	conf, socket, token = filepath.Join(dir, "zeo.conf"), filepath.Join(dir, "control"), filepath.Join(dir, "token")
	writeText(t, token, strings.Repeat("t", 32))
	writeText(t, conf, fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress %s\ntoken-file %s\n</admin>\n"+
		"<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n", socket, token))
	return conf, socket, token
}

func TestCommandsTakeAddressAndTokenFromTheConfiguration(t *testing.T) {
	t.Parallel()
	conf, _, token := writeAdminConfig(t)
	startServer(t, "serve", "-config", conf)
	runExpecting(t, exitClean, "no changes", "reload", "-config", conf)
	writeText(t, conf, "%include gone\n<filestorage>\npath /missing/$(UNSET_DISK)\n"+readText(t, conf))
	awaitCondition(t, "the warning about the faulty file", func() bool {
		status, _, _ := runCommand(t, "status", "-config", conf)
		return status == exitRecovering
	})
	runExpecting(t, exitRecovering, "optimal", "details", "-config", conf)
	for _, command := range []string{"clients", "conflicts", "usage", "verify"} {
		runExpecting(t, exitClean, "", command, "-config", conf)
	}
	runExpecting(t, exitUnknown, "no backup", "backup", "status", "-config", conf)
	runExpecting(t, exitClean, "", "disable", "b", "-config", conf)
	runExpecting(t, exitFindings, "zeoraid recover b -wait -config "+conf, "details", "-config", conf)
	runExpecting(t, exitClean, "", "recover", "b", "-config", conf)
	if err := os.Remove(token); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, exitRecovering, "optimal", "status", "-config", conf)
	for _, command := range []string{"reload", "clients", "verify"} {
		if _, out, errs := runCommand(t, command, "-config", conf); !strings.Contains(out+errs, "can read the token-file") {
			t.Errorf("%s without the token: %s%s", command, out, errs)
		}
	}
	for _, text := range []string{"", "<admin>\naddress 0\n</admin>", "%define ip $(UNSET_IP)\n<admin>\naddress $ip:1\n</admin>"} {
		writeText(t, conf, text)
		runExpecting(t, exitUnknown, "read the admin address", "status", "-config", conf)
		runExpecting(t, exitUnknown, "read the admin address", "reload", "-config", conf)
	}
}

func TestPackagedConfigurationNeverRedirectsMonitoringOrItsToken(t *testing.T) {
	t.Parallel()
	conf, socket, _ := writeAdminConfig(t)
	_, up, otherToken := writeAdminConfig(t)
	down := up + "2"
	for _, path := range []string{up, down} {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if l.SetUnlinkOnClose(false); path == down {
			l.Close()
		}
	}
	awaitCondition(t, "a refused connection", func() bool { // a child process may hold the listener until its exec
		conn, err := net.Dial("unix", down)
		if err == nil {
			conn.Close()
		}
		return err != nil
	})
	_, tty := newTerminal(t, 100)
	script := env{stdout: io.Discard, stderr: io.Discard, site: siteConfig{packaged: []string{conf + ".missing", conf}}}
	terminal, variable := script, script
	terminal.stdout, variable.site = tty, siteConfig{named: conf}
	for name, c := range map[string]struct {
		f                    adminFlags
		standard, args, want string
	}{
		"script":                  {adminFlags{env: script}, down, "", down},
		"script, default address": {adminFlags{env: script}, socket, "", socket},
		"script, reload":          {adminFlags{env: script, reloads: true}, down, "", socket},
		"script, same address":    {adminFlags{env: script}, down, "-admin " + socket, socket},
		"variable":                {adminFlags{env: variable}, up, "", socket},
		"terminal":                {adminFlags{env: terminal}, down, "", socket},
		"another server":          {adminFlags{env: terminal}, up, "", up},
		"another token":           {adminFlags{env: terminal}, down, "-token-file " + otherToken, down},
		"another address":         {adminFlags{env: terminal}, up, "-config " + conf + " -admin " + down, down},
	} {
		set := flag.NewFlagSet("", flag.ContinueOnError)
		c.f.register(set)
		c.f.defaultURL = c.standard
		if err := set.Parse(strings.Fields(c.args)); err != nil {
			t.Fatal(err)
		}
		if got := c.f.client(); got.URL != c.want || (got.Token != c.f.token) != (c.want == socket) {
			t.Errorf("%s: calls %s with token %q, want %s", name, got.URL, got.Token, c.want)
		}
	}
}
