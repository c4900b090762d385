//go:build long

package main

import (
	"bytes"
	"errors"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestApplicationWithoutAConfigurationMovesIn(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("INSTANCE_HOME", ".")
	testutil.Must(t, os.Mkdir("var", 0o700))
	runExpecting(t, exitUnknown, "cannot be combined", "serve", "-f", "var/app.fs", "-data", "var", "-a", "127.0.0.1:0", "-admin", "none")
	old, stop := startServer(t, "serve", "-a", "127.0.0.1:0", "-f", "var/app.fs", "--filename=var/two.fs", "-t", "0.5", "-admin", "127.0.0.1:0")
	readText(t, "var/ZEO.pid")
	testutil.Must(t, openMirrorClient(t, old.zeo, "2").Close())
	c := openMirrorClient(t, old.zeo, "1")
	commitRecords(t, c, 0, "owner", "create", map[storage.OID]string{0: linkedRecord("App")})
	testutil.Must(t, c.Close())
	stop()
	old.exitStatus(t)

	initialize := func(status int, text, args string) {
		t.Helper()
		runExpecting(t, status, text, strings.Fields("init -listen 127.0.0.1:0 -admin 127.0.0.1:0 "+args)...)
	}
	initialize(exitClean, "zeoraid init -from var/app.fs", "-config empty/zeoraid.conf var disk3")
	initialize(exitFindings, "does not exist", "-from var/app.fs -blob-dir mistyped disk2")
	initialize(exitClean, "with -blob-dir", "-from var/app.fs disk2")
	s, _ := startServer(t, "serve", "--configure", "zeoraid.conf", "-pid-file", "own.pid")
	readText(t, "own.pid")
	runExpecting(t, exitClean, "create", "log", s.zeo)
}

func TestAddressesAreCheckedWithoutListening(t *testing.T) {
	t.Parallel()
	check := func(a config.Address) error {
		return config.CheckAddresses(t.Context(), config.Server{Addresses: []config.Address{a}})
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	defer l.Close()
	for _, host := range []string{"127.0.0.1", "localhost"} {
		if err := check(config.Address{Host: host, Port: l.Addr().(*net.TCPAddr).Port}); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("%s: %v", host, err)
		}
		testutil.Must(t, check(config.Address{Host: host}))
	}

	// A socket that has come and gone changes the time of its directory.
	dir := testutil.ShortDir(t)
	old := minuteTID(0).Time()
	testutil.Must(t, os.Chtimes(dir, old, old), check(config.Address{Path: dir + "/zeo"}))
	if info, err := os.Stat(dir); err != nil || info.ModTime().Unix() != old.Unix() {
		t.Errorf("the socket was created (%v)", err)
	}
}

func TestReadingCommandsUseTheNamedConfiguration(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	writeText(t, s.conf, strings.Replace(readText(t, s.conf), "127.0.0.1:0", s.dir+"/zeo", 1))
	startServer(t, "serve", "-config", s.conf)
	c := openMirrorClient(t, s.dir+"/zeo", "1")
	commitRecords(t, c, 0, "owner", "create", map[storage.OID]string{0: linkedRecord("Site")})
	testutil.Must(t, c.Close())
	for command, want := range map[string]string{
		"check": "is valid", "log": "create", "log " + minuteTID(0).String(): "create", "show": "Site", "show 0x0": "Site",
		"show mistyped.fs": "no such file", "log mistyped": "no such file", "restore": ": ARCHIVE is missing", "bench": "is missing",
	} {
		var out bytes.Buffer
		e := newEnv(&out, &out)
		e.site = siteConfig{named: s.conf}
		if e.execute(t.Context(), strings.Fields(command)); !strings.Contains(out.String(), want) {
			t.Errorf("%s lacks %q: %s", command, want, &out)
		}
	}
}

func TestHelpDescribesTheConnectionFlagsOnce(t *testing.T) {
	t.Parallel()
	const description = "with the admin API token"
	runExpecting(t, exitClean, description, "help", "connection")
	wantNone(t, runExpecting(t, exitClean, "-admin -config -ssl-authenticate", "help", "pack"), description)
	if n := strings.Count(runExpecting(t, exitClean, "", "man"), description); n != 1 {
		t.Errorf("the manual page describes -token-file %d times", n)
	}
}
