package main

import (
	"bytes"
	"flag"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// newFlags returns a command's flags on a machine that runs the service, with no listener at the
// default address.
func newFlags(t *testing.T, args ...string) (f *adminFlags, standard, service string) {
	t.Helper()
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := free.Close(); err != nil {
		t.Fatal(err)
	}
	standard, service = "http://"+free.Addr().String(), filepath.Join(testutil.ShortDir(t), "control")
	startServer(t, "serve", "-data", t.TempDir(), "-listen", "127.0.0.1:0", "-admin", service)
	f = new(adminFlags)
	set := flag.NewFlagSet("", flag.ContinueOnError)
	f.register(set)
	f.defaultURL, f.service = standard, service
	if err := set.Parse(args); err != nil {
		t.Fatal(err)
	}
	return f, standard, service
}

// On a terminal, a status request without -admin falls back to the service. Monitoring and
// modifying commands never use another server than before.
func TestOnlyInteractiveStatusFallsBackToTheService(t *testing.T) {
	t.Parallel()
	var out, errs bytes.Buffer
	f, standard, service := newFlags(t)
	e := env{stdout: &out, stderr: &errs}
	if st, err := e.fetchStatus(t.Context(), f); err == nil {
		t.Errorf("monitoring hears of %+v", st)
	}
	if status := e.operate(t.Context(), f, admin.OpDisable, admin.Request{Backend: "1"}); status != exitUnknown {
		t.Errorf("disable: exit status %d", status)
	}
	if !strings.Contains(errs.String(), "admin API at "+standard) || !strings.Contains(errs.String(), "add -admin "+service+"\n") {
		t.Errorf("disable printed %q, want the default address and a hint to add -admin", &errs)
	}
	errs.Reset()
	screen, tty := newTerminal(t, 100)
	go io.Copy(io.Discard, screen)
	e.stdout = tty
	st, err := e.fetchStatus(t.Context(), f)
	if err != nil || len(st.Mirrors) != 1 {
		t.Fatalf("on a terminal: %+v, %v", st, err)
	}
	if !strings.Contains(errs.String(), service) {
		t.Errorf("stderr does not name the service's admin address: %q", &errs)
	}
	if flags := f.target().Command("status"); flags != "zeoraid status -admin "+service {
		t.Errorf("the next command has the flags %q", flags)
	}
}

// An explicit address is used as given, even if it is the default.
func TestExplicitAdminAddressIsUsedAsGiven(t *testing.T) {
	f, standard, _ := newFlags(t, "-admin", admin.DefaultURL)
	t.Setenv(adminEnvVar, standard)
	if address, named := f.address(); address != admin.DefaultURL || !named {
		t.Errorf("with -admin: %s, named %v", address, named)
	}
	f, standard, _ = newFlags(t)
	t.Setenv(adminEnvVar, standard)
	_, tty := newTerminal(t, 100)
	if st, err := (env{stdout: tty, stderr: io.Discard}).fetchStatus(t.Context(), f); err == nil {
		t.Errorf("with the variable: %+v", st)
	}
}
