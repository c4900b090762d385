//go:build long

package main

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDiagnosesFollowTheDeclaredSites(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main", "files", "shop"), storagetest.Pickled
	// The clients of main call the storage files "shop", and object 3 is missing there.
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record("", 1, 2, 3), 1: referenceTo("shop", 1), 2: referenceTo("shop", 2), 3: referenceTo("shop", 3)})
	storagetest.Commit(t, d.mirrors["files"], recordsByOID{0: record(""), 1: record(""), 2: record("")})
	storagetest.Commit(t, d.mirrors["shop"], recordsByOID{0: record(""), 1: record(""), 2: record(""), 3: record("")})
	for _, command := range []string{"usage", "pack -dry-run", "pack -yes"} {
		d.expect(command+" -mirror shop", "objects kept for storage main: 3", "<site> section")
	}

	d.restart("", "<site intranet>\ndatabase main main\ndatabase shop files\n</site>\n<site shop>\ndatabase main shop\n</site>\n", "main", "files", "shop")
	d.expect("usage -mirror shop -oid 1", "is garbage")
	d.expect("usage -mirror files -oid 1", "reachable only from object 0x1 of storage main")
	d.expect("pack -dry-run -mirror shop", "would drop 3 garbage objects", "!kept")
	d.expect("verify", "refers to the missing object 0x3 in database shop")
	// Most references of files dangle, so that they fit the shop better.
	storagetest.Commit(t, d.mirrors["shop"], recordsByOID{9: record("")})
	storagetest.Commit(t, d.mirrors["files"], recordsByOID{0: referenceTo("main", 9)})
	d.expect("pack -dry-run -mirror shop", "whose objects are not in storage main, but in storage shop")
	d.expect("verify -mirror files", "refers to the missing object 0x9 in database main")
	d.mirrors["shop"].Close()
	d.expect("verify", "missing object 0x3", "!not all")
	d.expect("pack -yes -mirror files", "objects kept for storage main: 2", "!<site>")
}

func TestTheManualForgetsAMissingDatabase(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main", "files"), storagetest.Pickled
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record(""), 1: record("moved")})
	storagetest.Commit(t, d.mirrors["files"], recordsByOID{0: referenceTo("main", 1)})
	d.restart("", "", "main")
	for _, command := range []string{"usage", "pack -dry-run", "pack -yes"} {
		d.expect(command, "no longer in the configuration", "zeoraid forget", "-admin "+d.url)
	}
	d.run(exitUnknown, "forget flies")
	d.expect("pack -dry-run", "would drop 0 garbage objects")
	step := manual.Find(t, "setups/sites.md", "A database that is missing > zeoraid forget")
	step.Check(d.run(exitClean, strings.TrimPrefix(step.Text, "zeoraid ")))
	d.expect("pack -dry-run", "would drop 1 garbage objects")
}
