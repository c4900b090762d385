//go:build long

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// scriptedServer has the mirrors main, with a backup, and catalog in the site plone, and the mirror shop.
// The user of each transaction is the name of its mirror.
type scriptedServer struct {
	t         *testing.T
	dir, conf string
	stop      func()
}

// newScriptedServer starts a server whose ZEO socket is zeo, in which DIR stands for its directory.
func newScriptedServer(t *testing.T, zeo string) *scriptedServer {
	dir := testutil.ShortDir(t)
	s := &scriptedServer{t: t, dir: dir, conf: dir + "/zeo.conf"}
	text := "<zeo>\naddress " + zeo + "\n</zeo>\n<admin>\naddress DIR/control\n</admin>\n" +
		"<site plone>\ndatabase main main\ndatabase catalog catalog\n</site>\n<site shop>\ndatabase main shop\n</site>\n"
	mirrors := []string{"main", "catalog", "shop"}
	for _, name := range mirrors {
		text += "<raidstorage " + name + ">\nfree-space-warning off\n"
		for _, backend := range []string{"a", "b"} {
			path := "DIR/" + name + "-" + backend
			testutil.Must(t, os.Mkdir(s.expand(path), 0o700))
			text += "<filestorage " + backend + ">\npath " + path + "/Data.fs\nblob-dir " + path + "/blobs\n</filestorage>\n"
		}
		if name == "main" {
			text += "<backup nightly>\nurl " + emptyArchive(t, dir+"/archive", nil) + "\n</backup>\n"
		}
		text += "</raidstorage>\n"
	}
	writeText(t, s.conf, s.expand(text))
	server, end := startServer(t, "serve", "-config", s.conf)
	s.stop = func() {
		end()
		server.exitStatus(t)
	}
	for _, name := range mirrors {
		c := openMirrorClient(t, s.expand(zeo), name)
		commitRecords(t, c, 0, name, "create", map[storage.OID]string{0: linkedRecord("Site", 1), 1: linkedRecord(name, 2), 2: blobClassRecord})
		commitRecords(t, c, 42, name, "delete", map[storage.OID]string{0: linkedRecord("Site")})
		testutil.Must(t, c.Close())
	}
	return s
}

// expand replaces DIR, CONF, and the tids CREATED and DELETED.
func (s *scriptedServer) expand(text string) string {
	return strings.NewReplacer("DIR", s.dir, "CONF", s.conf, "CREATED", minuteTID(0).String(), "DELETED", minuteTID(42).String()).Replace(text)
}

func (s *scriptedServer) expect(status int, text, command string) string {
	s.t.Helper()
	return runExpecting(s.t, status, s.expand(text), strings.Fields(s.expand(command))...)
}
