//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// oldPython returns the interpreter that has an old client; see .ci/old.
func oldPython(t *testing.T, client string) string {
	t.Helper()
	dir := os.Getenv("RAIDSTORAGE_OLD")
	if dir == "" {
		t.Fatal("RAIDSTORAGE_OLD is not set: it names the folder that .ci/old-clients prints")
	}
	return filepath.Join(dir, client, "bin", "python")
}

// serveTwoFiles serves a mirror of two files with blobs, in dir. keys are lines of <zeo>.
func serveTwoFiles(ctx context.Context, t *testing.T, dir string, keys ...string) *raid {
	t.Helper()
	var conf strings.Builder
	fmt.Fprintf(&conf, "<zeo>\n  address 127.0.0.1:0\n%s</zeo>\n<admin>\n  address 127.0.0.1:0\n</admin>\n<raidstorage 1>\n  state-dir %s/state\n", strings.Join(keys, ""), dir)
	for _, name := range []string{"left", "right"} {
		fmt.Fprintf(&conf, "  <filestorage %s>\n    path %s\n    blob-dir %s\n  </filestorage>\n", name,
			filepath.Join(dir, name+".fs"), filepath.Join(dir, name+"-blobs"))
	}
	return startRaid(ctx, t, conf.String()+"</raidstorage>\n")
}

// oldClients returns the clients of Zope 2.11, 2.12 (Plone 4.0) and 2.13 (Plone 4.1 to 5.0), of
// stacks with ZEO 4, and of Plone 5.1 and 5.2 on Python 2.7.
func oldClients() []string {
	return []string{"zodb38", "zodb39", "zodb310", "zeo43", "zeo51", "zeo52"}
}

func oldScript(t *testing.T) string {
	t.Helper()
	script, err := filepath.Abs("testdata/python2.py")
	if err != nil {
		t.Fatal(err)
	}
	return script
}

func TestOldClients(t *testing.T) {
	t.Parallel()
	script := oldScript(t)
	for _, client := range oldClients() {
		t.Run(client, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			dir := t.TempDir()
			server := serveTwoFiles(ctx, t, dir)
			out := must(t, dir, oldPython(t, client), script, server.zeo, t.TempDir())
			if !strings.HasSuffix(out, "done\n") {
				t.Fatalf("the client script did not complete; output: %q", out)
			}

			// Python 3 would read Python 2 strings as bytes, so its client is refused and changes
			// nothing.
			_, errs, status := output(t, dir, testutil.Python(t), "-c", connectOnce, server.zeo)
			if status == 0 || !strings.Contains(errs, "is a Python 2 database") {
				t.Errorf("a client of Python 3: status %d, %s", status, errs)
			}
			server.stop(ctx, t)

			readOnly := serveTwoFiles(ctx, t, dir, "  read-only true\n")
			if got := must(t, t.TempDir(), oldPython(t, client), "-c", fallBack, readOnly.zeo); got != "100 ReadOnlyError\n" {
				t.Errorf("a client that falls back to reading: %q", got)
			}
			readOnly.stop(ctx, t)

			// Python 2 can still read the files, so a site can return to ZEO's own server.
			for _, name := range []string{"left", "right"} {
				if got := must(t, dir, oldPython(t, client), "-c", readFile, filepath.Join(dir, name+".fs"), "counter"); got != "100\n" {
					t.Errorf("%s: Python 2 reads %q", name, got)
				}
			}
		})
	}
}

// ZEO 4 is the only old client that also supported Python 3.
func TestOldClientOnPython3(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dir, client := t.TempDir(), oldPython(t, "zeo43-python3")
	server := serveTwoFiles(ctx, t, dir)
	if out := must(t, dir, client, oldScript(t), server.zeo, t.TempDir()); !strings.HasSuffix(out, "done\n") {
		t.Fatalf("the client script did not complete; output: %q", out)
	}
	must(t, dir, testutil.Python(t), "-c", connectOnce, server.zeo) // a current client works too
	server.stop(ctx, t)
	for _, name := range []string{"left", "right"} {
		if got := must(t, dir, client, "-c", readFile, filepath.Join(dir, name+".fs"), "counter"); got != "100\n" {
			t.Errorf("%s: it reads %q", name, got)
		}
	}
}

func TestOldClientsRefuseAPython3Database(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir := t.TempDir()
	server := serveTwoFiles(ctx, t, dir)
	must(t, dir, testutil.Python(t), "-c", connectOnce, server.zeo)
	_, errs, status := output(t, dir, oldPython(t, "zeo52"), "-c", connectOnce, server.zeo)
	if status == 0 || !strings.Contains(errs, "is a Python 3 database") {
		t.Errorf("status %d, %s", status, errs)
	}
}

// All versions increment one counter while a backend leaves and returns. The newest version is left
// out, because earlier ones cannot read its pickles.
func TestOldClientsShareADatabaseWhileABackendFails(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	dir, script := t.TempDir(), oldScript(t)
	server := serveTwoFiles(ctx, t, dir)
	clients := oldClients()
	clients = clients[:len(clients)-1]
	must(t, dir, oldPython(t, clients[0]), script, server.zeo, t.TempDir())
	var all sync.WaitGroup
	for _, client := range clients {
		python, work := oldPython(t, client), t.TempDir()
		all.Go(func() {
			if out, errs, status := output(t, dir, python, script, server.zeo, work, "count"); status != 0 || out != "done\n" {
				t.Errorf("%s: status %d, %s%s", client, status, out, errs)
			}
		})
	}
	server.expect(ctx, t, 0, "disabled", "disable", "right")
	server.expect(ctx, t, 0, "in sync", "recover", "-wait", "right")
	all.Wait()
	server.stop(ctx, t)
	for _, name := range []string{"left", "right"} {
		if got := must(t, dir, oldPython(t, clients[0]), "-c", readFile, filepath.Join(dir, name+".fs"), "together"); got != "250\n" {
			t.Errorf("%s has counted to %q", name, got)
		}
	}
}

// connectOnce writes one object, or exits with the server's reason for refusing it.
const connectOnce = `
import logging, sys, transaction, ZODB
from ZEO.ClientStorage import ClientStorage
logging.basicConfig(level=logging.ERROR)
host, port = sys.argv[1].split(":")
db = ZODB.DB(ClientStorage((host, int(port)), storage="1", wait_timeout=3))
with db.transaction() as connection:
    connection.root()["written"] = 1
db.close()
`

// fallBack reads from a read-only server, and attempts a commit.
const fallBack = `
from __future__ import with_statement
import sys, transaction
from ZODB.DB import DB
from ZODB.POSException import ReadOnlyError
from ZEO.ClientStorage import ClientStorage
host, port = sys.argv[1].split(":")
db = DB(ClientStorage((host, int(port)), storage="1", wait_timeout=30, read_only_fallback=True))
connection = db.open()
n = connection.root()["counter"]["n"]
connection.root()["x"] = 1
try:
    transaction.commit()
except ReadOnlyError:
    print("%d ReadOnlyError" % n)
transaction.abort()
connection.close()
db.close()
` + endAtOnce

const readFile = `
from __future__ import with_statement
import sys, transaction
from ZODB.DB import DB
from ZODB.FileStorage import FileStorage
storage = FileStorage(sys.argv[1])
for txn in storage.iterator():
    getattr(txn, "extension", None), [record.data for record in txn]
db = DB(storage)
connection = db.open()
print(connection.root()[sys.argv[2]]["n"])
connection.close()
db.close()
` + endAtOnce

// endAtOnce exits a script before the interpreter cleans up; see done in python2.py.
const endAtOnce = `
import os
sys.stdout.flush()
os._exit(0)
`
