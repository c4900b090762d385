//go:build long

package main

import (
	"bytes"
	"context"
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestCommandsWithASourceTakeAConfiguration(t *testing.T) {
	t.Parallel()
	s := newScriptedServer(t, "DIR/zeo")
	for _, name := range []string{"catalog", "shop"} {
		named := " -config CONF -mirror " + name
		s.expect(exitClean, `"user":"`+name, "log -json"+named)
		s.expect(exitClean, "unlinked 0000000000000001 app."+name, "log -unlinked DELETED"+named)
		s.expect(exitClean, name, "show 0x1"+named)
		s.expect(exitClean, "app."+name, "export -oid 1 -before DELETED -o DIR/"+name+".zexp"+named)
		s.expect(exitClean, "it ends at DELETED", "copy DIR/"+name+".fs -blob-dir DIR/"+name+".blobs"+named)
		s.expect(exitClean, `"user":"`+name, "log -json DIR/"+name+".fs")
	}
	s.expect(exitClean, "(storage shop) in transaction", "undelete -oid 1 -before DELETED -yes -config CONF -mirror shop")
	wantNone(t, s.expect(exitClean, "create", "log -config CONF -storage main@CREATED"), "delete")
	s.expect(exitUnknown, "choose one with -mirror", "log -config CONF")
	s.expect(exitUnknown, "-config replaces", "copy -config CONF -mirror main DIR/shop.fs DIR/new.fs")
	s.expect(exitUnknown, "-mirror requires -config", "log DIR/shop.fs -mirror main")
	s.expect(exitUnknown, "cannot be combined", "log -config CONF -mirror main -storage shop")

	// Neither the environment nor the package supplies a source.
	for _, site := range []siteConfig{{named: s.conf}, {packaged: []string{s.conf}}} {
		var out bytes.Buffer
		e := newEnv(&out, &out)
		e.site = site
		if status := e.execute(t.Context(), []string{"copy", s.dir + "/shop.fs"}); status != exitUnknown || !strings.Contains(out.String(), "DEST is missing") {
			t.Errorf("%+v: status %d\n%s", site, status, &out)
		}
	}

	// A copy of the file that has other data, and still has the addresses of the original.
	other := strings.NewReplacer("/main-", "/other/main-", "/catalog-", "/other/catalog-", "/shop-", "/other/shop-")
	writeText(t, s.dir+"/other/zeo.conf", other.Replace(readText(t, s.conf)))
	s.expect(exitUnknown, "wrong server", "undelete -oid 1 -before DELETED -yes -config DIR/other/zeo.conf -mirror main")
	wantNone(t, s.expect(exitClean, "DELETED", "log -config CONF -mirror main"), "undelete")

	// An edit in progress does not keep an operator from reading.
	writeText(t, s.conf, strings.ReplaceAll(readText(t, s.conf), "free-space-warning", "mistyped"))
	s.expect(exitClean, "DELETED", "log -config CONF -mirror main")
	writeText(t, s.conf, strings.Replace(readText(t, s.conf), "</zeo>", "<ssl>\n</ssl>\n</zeo>", 1))
	s.expect(exitUnknown, "add -ssl-certificate", "log -config CONF -mirror main")
}

func TestCommandsForSeveralMirrorsTakeASite(t *testing.T) {
	t.Parallel()
	walkCommands(func(command string, help helpSpec) {
		if f := help.set.Lookup("mirror"); f != nil && isList(f) && help.set.Lookup("site") == nil {
			t.Errorf("%s takes several mirrors, but no site", command)
		}
	})
	s := newScriptedServer(t, "DIR/zeo")
	s.expect(exitClean, "mirror catalog:", "disable b -config CONF -site plone")
	wantNone(t, s.expect(exitFindings, "mirror catalog is degraded", "status -config CONF -site plone"), "mirror shop")
	s.expect(exitClean, "mirror shop:", "details -config CONF -site shop")
	s.expect(exitClean, "-at CREATED -mirror shop -yes", "restore -config CONF -site shop -at CREATED")
	s.expect(exitUnknown, "available sites", "restore -config CONF -site blog -at CREATED -yes")
	s.expect(exitUnknown, "cannot be combined", "restore -config CONF -site shop -mirror main")
	s.expect(exitUnknown, "only without arguments", "restore -site shop DIR/archive DIR/new.fs")
}

func isList(f *flag.Flag) bool {
	_, ok := f.Value.(*nameList)
	return ok
}

func TestConfigurationNeverNamesALocalAddressOfARemoteServer(t *testing.T) {
	t.Parallel()
	const elsewhere = "192.0.2.1" // no packet is sent
	if got := remoteHost(elsewhere + ":8180"); got != elsewhere || remoteHost("127.0.0.1:8180") != "" || remoteHost(testutil.ShortDir(t)+"/control") != "" {
		t.Errorf("the remote host is %q, or a local one counts as remote", got)
	}
	for _, c := range []struct{ addresses, remote, want string }{
		{"8100", "", "127.0.0.1:8100"}, {"/run/zeo 8100", "", "/run/zeo"}, {"127.0.0.1:0", "", ""},
		{"/run/zeo 0.0.0.0:8100", "db1", "db1:8100"}, {"db2:8100", "db1", "db2:8100"}, {"localhost:8100 /run/zeo", "db1", ""},
	} {
		if got, err := zeoAddress(strings.Fields(c.addresses), c.remote); got != c.want || (err != nil) != (got == "") {
			t.Errorf("%+v: %q, %v", c, got, err)
		}
	}
}

func TestConfigurationSuppliesTheClientCertificateOfACluster(t *testing.T) {
	t.Parallel()
	s := newScriptedServer(t, "DIR/zeo")
	const secret = "0123456789abcdefghijklmnop"
	writeText(t, s.dir+"/secret", secret+"\n")
	section := config.Server{Addresses: []config.Address{{Path: s.dir + "/tls"}}, ClientCertificates: true, Secrets: []string{secret}}
	listeners, err := section.Listen(t.Context())
	testutil.Must(t, err)
	site := siteWithDeletedFolder(t, s.dir+"/a.fs", s.dir+"/a")
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"main": site}})
	testutil.Must(t, err)
	defer background.Go(t.Context(), func(context.Context) { server.Serve(listeners[0]) })()
	defer server.Close()

	// The admin API stays that of the running server.
	text := strings.Replace(readText(t, s.conf), "/zeo\n", "/tls\nclient-certificates true\n", 1)
	writeText(t, s.conf, text+s.expand("<cluster>\nsecret-file DIR/secret\n</cluster>\n"))
	s.expect(exitClean, "chiefeditor", "log -config CONF -mirror main")
	testutil.Must(t, os.Remove(s.dir+"/secret"))
	s.expect(exitUnknown, "who can read the secret-file", "log -config CONF -mirror main")
}
