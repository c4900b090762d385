package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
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
	stop     func()
}

type recordsByOID = map[storage.OID]string

// newDatabases opens mirrors whose backends have the given keys.
func newDatabases(t *testing.T, keys string, names ...string) *databases {
	t.Helper()
	d := &databases{t: t, dir: t.TempDir(), stop: func() {}}
	d.restart(keys, "", names...)
	return d
}

// restart is like newDatabases in the same directory, with further sections.
func (d *databases) restart(keys, sections string, names ...string) {
	t := d.t
	t.Helper()
	d.stop()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n" + sections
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
	opened, err := running.Open(t.Context(), c, nil)
	if err != nil {
		t.Fatal(err)
	}
	d.mirrors, d.stop = opened.Mirrors, sync.OnceFunc(func() { opened.Close() })
	t.Cleanup(d.stop)
	d.url = serveAdmin(t, d.mirrors)
}

// run returns the output of a command on the mirror main, with single spaces.
func (d *databases) run(wantStatus int, command string) string {
	d.t.Helper()
	args := strings.Fields(command)
	if !strings.Contains(command, ".fs") {
		if !slices.Contains(args, "-mirror") {
			args = slices.Insert(args, 1, "-mirror", "main")
		}
		args = slices.Insert(args, 1, "-admin", d.url)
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
	d.expect("pack -yes -days 7", "shrank by 0 bytes")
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
