package main

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// referenceTo returns a record that refers to an object of another database.
func referenceTo(database string, oid storage.OID) string {
	raw := oid.Bytes()
	return fmt.Sprintf("\x80\x03cm\nC\n.\x80\x03](U\x01nU%c%sC\x08%s\x86eQ.", len(database), database, raw[:])
}

// databases is the mirrors of one server.
type databases struct {
	t        *testing.T
	dir, url string
	mirrors  map[string]*raidstorage.Mirror
}

type recordsByOID = map[storage.OID]string

// newDatabases opens mirrors whose backends have the given keys.
func newDatabases(t *testing.T, keys string, names ...string) *databases {
	t.Helper()
	d := &databases{t: t, dir: t.TempDir(), mirrors: make(map[string]*raidstorage.Mirror)}
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	for _, name := range names {
		path := filepath.Join(d.dir, name)
		backend := func(name, file string) string {
			return fmt.Sprintf("<filestorage %s>\npath %s\n%s\n</filestorage>\n", name, file, keys)
		}
		text += fmt.Sprintf("<raidstorage %s>\nstate-dir %s\n%s%s</raidstorage>\n", name, path, backend("a", path+".fs"), backend("b", path+"-b.fs"))
	}
	writeText(t, d.dir+"/zeo.conf", text)
	c, err := config.Load(d.dir+"/zeo.conf", config.Options{})
	if err != nil {
		t.Fatal(err)
	}
	opened, err := c.Open(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { opened.Close() })
	for name, s := range opened.Storages {
		d.mirrors[name] = s.(*raidstorage.Mirror)
	}
	d.url = serveAdmin(t, d.mirrors)
	return d
}

// run returns the output of a command on the mirror main, with single spaces.
func (d *databases) run(wantStatus int, command string) string {
	d.t.Helper()
	args := strings.Fields(command)
	if !strings.Contains(command, ".fs") {
		args = append([]string{args[0], "-admin", d.url, "-mirror", "main"}, args[1:]...)
	}
	status, out, errs := runContext(d.t.Context(), args...)
	if status != wantStatus {
		d.t.Errorf("%s: status %d, want %d:\n%s%s", command, status, wantStatus, out, errs)
	}
	return strings.Join(strings.Fields(out+errs), " ")
}

// expect runs a command that succeeds. Its output must have each text, and none that begins with "!".
func (d *databases) expect(command string, texts ...string) {
	d.t.Helper()
	out := d.run(exitClean, command)
	for _, text := range texts {
		if text, absent := strings.CutPrefix(text, "!"); strings.Contains(out, text) == absent {
			d.t.Errorf("%s: want %q to appear: %v, in:\n%s", command, text, !absent, out)
		}
	}
}

func TestReferencesBetweenDatabasesAreChecked(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main", "catalog"), storagetest.Pickled
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record("", 1), 1: referenceTo("catalog", 0x90)}) // an old revision
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{
		0: record("", 1, 2, 3), 1: referenceTo("catalog", 5), 2: referenceTo("catalog", 0x91), 3: referenceTo("elsewhere", 0x92),
		// Only main's reference to 5 leads back to 6.
		6: record("moved", 7, 0x93), 7: referenceTo("catalog", 0x94),
		8: record("garbage", 0x95), 9: referenceTo("catalog", 0x96),
	})
	storagetest.Commit(t, d.mirrors["catalog"], recordsByOID{
		0: record("", 1), 1: referenceTo("main", 0x97), 5: referenceTo("renamed", 6), 10: referenceTo("main", 8),
	})
	for _, command := range []string{"verify", "usage"} {
		d.expect(command, "dangling reference: object 0x2 (m.C) refers to the missing object 0x91 in database catalog", "-mirror main -oid 0x2",
			"object 0x3 (m.C) refers to object 0x92 in database elsewhere, which no other storage has: a dangling reference, unless",
			"missing object 0x93", "missing object 0x94 in database catalog", "!0x90", "!0x95", "!0x96", "!object 0x5", "!not all")
		d.expect(command+" -json", `"dangling":3`, `"unresolved":1`, `"from_class":"m.C","database":"catalog"`)
	}
	d.expect("verify -mirror catalog", "missing object 0x97 in database main")
	d.expect("usage -oid 7", "object 0x7 (m.C) is reachable only from object 0x5 of storage catalog", "0x6 (from catalog)", "usage -oid 0x5 -admin "+d.url+" -mirror catalog", "!garbage")
	d.expect("usage -oid 0x93", "a dangling reference to it is at the end of this path from object 0x5 of storage catalog")
	d.expect("usage -oid 0x97", "object 0x1 of storage catalog has a dangling reference to it, if the database main is this mirror")
	d.expect("usage -oid 8", "is garbage")
	d.expect("usage "+d.dir+"/main.fs", "refers to other databases, which were not read", "!dangling")
	d.expect("usage "+d.dir+"/main.fs -oid 7", "refers to other databases, which were not read", "!is garbage")
	page := d.page("verification")
	if !strings.Contains(page, "0x91</code> in database catalog") || !strings.Contains(page, "0x92</code> in database elsewhere") {
		t.Errorf("the page lacks references:\n%s", page)
	}

	d.mirrors["catalog"].Close()
	d.expect("verify", "not all references were checked: storage catalog cannot be read", "!dangling")
	d.expect("usage -oid 7", "may be from another storage", "storage catalog cannot be read", "!garbage")
	d.expect("usage", "with -no-gc,", "a pack would fail: ", "storage catalog", "!dangling")
	d.run(exitFindings, "pack -dry-run")
	d.run(exitFindings, "pack -yes")
}

func (d *databases) page(view string) string {
	d.t.Helper()
	response, err := http.Get(d.url + "/?mirror=main&view=" + view)
	if err != nil {
		d.t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body) // the caller notices what is missing
	return string(body)
}

func TestReferencesOfASingleStorageLeadElsewhere(t *testing.T) {
	t.Parallel()
	d := newDatabases(t, "", "main")
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: referenceTo("catalog", 0x91)})
	d.expect("verify", "!dangling", "!not all")
	d.expect("usage", "!dangling", "refers to other databases, which were not read")
}

func TestUsageAsksForNoGCOnlyIfAPackNeedsIt(t *testing.T) {
	t.Parallel()
	for keys, want := range map[string]string{"": "with -no-gc,", "pack-gc false": "!-no-gc"} {
		d := newDatabases(t, keys, "main")
		d.commitDaysAgo(1, recordsByOID{0: ".esecret"})
		d.expect("usage", want, "garbage counts as live")
	}
}

func TestUsagePredictsThatAPackBeforeTheLastOneFreesNothing(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main"), storagetest.Pickled
	d.commitDaysAgo(20, recordsByOID{0: record(""), 1: record("unreachable")})
	d.commitDaysAgo(3, recordsByOID{2: record("")})
	d.commitDaysAgo(2, recordsByOID{2: record("")})
	d.expect("pack -yes -no-gc")
	d.expect("usage -days 7", "a pack that keeps 7 days would free nothing")
	d.expect("pack -yes -days 7", "freed 0 bytes")
}

func (d *databases) commitDaysAgo(days int, records recordsByOID) {
	d.t.Helper()
	ctx, m := d.t.Context(), d.mirrors["main"]
	storagetest.Transact(d.t, m, storage.Meta{TID: storage.TIDFromTime(time.Now().AddDate(0, 0, -days))}, func(txn storage.Txn) error {
		for oid, data := range records {
			current, _ := m.LoadBefore(ctx, oid, storage.MaxTID) // a new object has serial 0
			if err := txn.Store(ctx, oid, current.Serial, []byte(data)); err != nil {
				return err
			}
		}
		return nil
	})
}
