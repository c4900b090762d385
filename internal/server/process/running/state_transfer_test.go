package running_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// clusterStore is the store of the only mirror of a cluster. It fails from its write number failAt on, unless that is 0.
type clusterStore struct {
	raidstorage.MemoryRegister
	failAt, writes int
}

func (*clusterStore) Term() uint64 { return 1 }

func (s *clusterStore) write(do func() error) error {
	if s.failAt > 0 {
		if s.writes++; s.writes >= s.failAt {
			return errors.New("the process was killed")
		}
	}
	return do()
}

func (s *clusterStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	return s.write(func() error { return s.MemoryRegister.CompareAndSet(ctx, next) })
}

func (s *clusterStore) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	return s.write(func() error { return s.MemoryRegister.WriteNote(ctx, name, note) })
}

type storeTerm struct {
	oneTerm
	store *clusterStore
}

func (t *storeTerm) Register(string) raidstorage.Register { return t.store }

// conversion is a server with the mirror main, to whose object 1 the database other refers. Only its first run has that database.
type conversion struct {
	*testing.T
	dir, state   string
	single, host *config.Config
	etcd         *clusterStore
}

func newConversion(t *testing.T, first func(dir string) string) *conversion {
	t.Parallel()
	dir := t.TempDir()
	c := &conversion{T: t, dir: dir, state: filepath.Join(dir, "state"), etcd: new(clusterStore),
		single: standalone(t, dir, file(dir, "main", "")), host: hosted(t, dir, file(dir, "main", "host one\n"))}
	o, err := running.Open(t.Context(), siblingSections(t, dir, first(dir), fileSection("other")), nil)
	c.must(err)
	storagetest.Commit(t, o.Storages["main"], records{0: storagetest.Pickled(""), 1: storagetest.Pickled("")})
	storagetest.Commit(t, o.Storages["other"], records{0: referenceToOne})
	survivesPack(t, o.Storages["main"]) // without a mirror, only a pack notices the reference
	c.must(o.Close())
	return c
}

func asMirror(dir string) string {
	return "<raidstorage main>\nstate-dir " + dir + "/state\n" + file(dir, "main", "") + "</raidstorage>\n"
}

func (c *conversion) must(err error) {
	c.Helper()
	testutil.Must(c, err)
}

// serveSingle and lead call use with the open mirror.
func (c *conversion) serveSingle(use func(*raidstorage.Mirror)) {
	o, err := running.Open(c.Context(), c.single, nil)
	c.must(err)
	defer func() { c.must(o.Close()) }()
	use(o.Mirrors["main"])
}

func (c *conversion) lead(use func(*raidstorage.Mirror)) {
	logger := slog.New(slog.DiscardHandler)
	exporters, err := running.Export(c.Context(), c.host, c.host.StorageNames(), logger)
	c.must(err)
	defer func() { c.must(exporters["main/main"].Close()) }()
	o, err := running.OpenTerm(c.Context(), c.host, &storeTerm{store: c.etcd}, exporters, logger, opening.Start{})
	c.must(err)
	defer func() { c.must(o.Close()) }()
	use(o.Mirrors["main"])
}

// leaveCluster gives up the state directory, as the manual says.
func (c *conversion) leaveCluster() { c.must(os.Rename(c.state, filepath.Join(c.TempDir(), "former"))) }

func (c *conversion) keepsObject(m *raidstorage.Mirror) { c.Helper(); c.wantPack(m, true) }
func (c *conversion) dropsObject(m *raidstorage.Mirror) { c.Helper(); c.wantPack(m, false) }

func (c *conversion) wantPack(m *raidstorage.Mirror, stays bool) {
	c.Helper()
	storagetest.Commit(c.T, m, records{0: storagetest.Pickled("")})
	if got := survivesPack(c.T, m); got != stays {
		c.Errorf("the object that the missing database uses stays: %t", got)
	}
}

func (c *conversion) forget(m *raidstorage.Mirror) {
	c.must(siblings.Of(m).Forget(c.Context(), "other"))
}

func TestPacksKeepWhatAMissingDatabaseUsesInAClusterAndAfterIt(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.lead(c.keepsObject)
	c.etcd = new(clusterStore) // it is lost
	c.lead(c.keepsObject)
	c.leaveCluster()
	c.serveSingle(c.keepsObject)
	c.serveSingle(c.forget)
	c.leaveCluster() // no outdated copy is left
	c.serveSingle(c.dropsObject)
}

func TestWhatAClusterHasForgottenStaysForgotten(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.lead(c.forget)
	c.lead(func(*raidstorage.Mirror) {})
	c.leaveCluster()
	c.serveSingle(c.dropsObject)
}

func TestAFileThatBecomesAMirrorKeepsItsReferrers(t *testing.T) {
	c := newConversion(t, func(dir string) string { return file(dir, "main", "") })
	c.serveSingle(c.keepsObject)
}

func TestANewDatabaseInheritsNothingFromTheCopyOfADeletedOne(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.lead(c.keepsObject)
	c.leaveCluster()
	c.must(os.Remove(filepath.Join(c.dir, "main.fs")))
	c.serveSingle(func(m *raidstorage.Mirror) {
		storagetest.Commit(t, m, records{1: storagetest.Pickled("")})
		c.dropsObject(m)
	})
}

func TestAnInterruptedAdoptionLosesNoReferrer(t *testing.T) {
	c := newConversion(t, asMirror)
	for c.etcd.failAt = 1; adopt(t, c.host, c.etcd) != nil; c.etcd.failAt++ {
		c.etcd.writes = 0
		c.serveSingle(c.keepsObject)
	}
	if c.etcd.failAt < 3 {
		t.Errorf("the adoption has made only %d writes", c.etcd.writes)
	}
	c.etcd.failAt = 0
	c.lead(c.keepsObject)
}

// Versions up to 0.7 leave the notes in the state directory. Their cluster may have made its own since.
func TestLeaderCompletesTheAdoptionOfAnEarlierVersion(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	note := filepath.Join(c.state, "referrers.json")
	c.must(os.Rename(note+".adopted", note))
	c.must(c.etcd.WriteNote(t.Context(), "referrers", json.RawMessage(`{"later":{"held":1}}`)))
	c.lead(func(m *raidstorage.Mirror) {
		c.must(siblings.Of(m).Forget(t.Context(), "later"))
		c.keepsObject(m)
		c.forget(m)
	})
	c.lead(c.dropsObject)
}

func TestAdoptionIsRefusedWhileItWouldLoseAProtection(t *testing.T) {
	for name, want := range map[string]string{"barrier.json": "restore of the standalone server is unfinished", "referrers.json": "lists the databases that refer"} {
		t.Run(name, func(t *testing.T) {
			c := newConversion(t, asMirror)
			c.must(os.WriteFile(filepath.Join(c.state, name), []byte(`{"id": "1"}`), 0o600))
			if err := adopt(t, c.host, c.etcd); err == nil || !strings.Contains(err.Error(), want) || recordOf(t, c.etcd).Epoch > 0 {
				t.Errorf("%v, want %q", err, want)
			}
		})
	}
}

// Each note gets a field that its owner ignores, and that only a copy of the note can have.
func TestEveryKindOfStateSurvivesAConversionAndTheWayBack(t *testing.T) {
	c := newConversion(t, asMirror)
	const mark = `{"marked":{}}`
	for _, name := range statekinds.Notes(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles) {
		text, err := statefile.Encode(json.RawMessage(mark))
		c.must(errors.Join(err, os.WriteFile(filepath.Join(c.state, statekinds.NoteFile(name)), text, 0o600)))
	}
	for _, k := range statekinds.Of(statekinds.OfStandalone) {
		c.must(os.WriteFile(filepath.Join(c.state, k.File), nil, 0o600))
	}
	const farOID = 1 << 40
	store, err := raidstorage.OpenFileRegister(c.state)
	c.must(err)
	before := recordOf(t, store)
	_, err = store.Reserve(t.Context(), raidstorage.Marks{OID: farOID}, raidstorage.Marks{})
	c.must(errors.Join(err, store.Close()))
	wantNotes := func(where string, book raidstorage.Notebook, scopes ...statekinds.Scope) {
		for _, name := range statekinds.Notes(scopes...) {
			if text, err := book.ReadNote(t.Context(), name); err != nil || !strings.Contains(string(text), "marked") {
				t.Errorf("%s has the note %s as %s (%v)", where, name, text, err)
			}
		}
	}
	wantMarks := func(m *raidstorage.Mirror) {
		if oid := configtest.Commit(t, m, "x"); oid <= farOID {
			t.Errorf("oid %v may have been allocated before", oid)
		}
	}

	c.must(adopt(t, c.host, c.etcd))
	wantNotes("the cluster", c.etcd, statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles)
	if got := recordOf(t, c.etcd); got.Mirror != before.Mirror || got.Last == nil || got.PackHorizon != before.PackHorizon {
		t.Errorf("the cluster has the record %+v instead of %+v", got, before)
	}
	configtest.WantOnlyListedFiles(t, c.state, statekinds.OfDirectory)
	c.lead(wantMarks)
	want := make(map[string]string)
	for _, name := range statekinds.Notes(statekinds.OfData) { // the mirror has rewritten some
		text, err := c.etcd.ReadNote(t.Context(), name)
		c.must(err)
		want[name] = string(text)
	}

	c.leaveCluster()
	broken := standalone(t, c.dir, "open-timeout 1s\n"+file(c.dir, "main", "")+file(c.dir+"/missing", "b", "")) // it inherits, and then changes nothing
	configtest.OpenFails(t, broken)
	for name, text := range want {
		var got json.RawMessage
		c.must(statefile.Read(filepath.Join(c.state, statekinds.NoteFile(name)), &got))
		if string(got) != text {
			t.Errorf("the single server has the note %s as %s, want %s", name, got, text)
		}
	}
	c.serveSingle(wantMarks)
}

// formerHost returns a server that has left a cluster, and the path of its copy of the notes.
func formerHost(t *testing.T) (*conversion, string) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.lead(func(*raidstorage.Mirror) {})
	c.leaveCluster()
	return c, filepath.Join(c.dir, "main.fs.notes")
}

func TestAFirstStartWaitsForNotesThatItCannotRead(t *testing.T) {
	c, notes := formerHost(t)
	intact, err := os.ReadFile(notes)
	c.must(errors.Join(err, os.WriteFile(notes, []byte("{"), 0o600)))
	if says, want := configtest.OpenFails(t, c.single), "run: mv "+notes; !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
	c.must(os.WriteFile(notes, intact, 0o600))
	c.serveSingle(c.keepsObject)
}

func TestAForcedStartKeepsUnreadNotesAndAllGarbage(t *testing.T) {
	c, notes := formerHost(t)
	c.must(os.WriteFile(notes, []byte("{"), 0o600))
	c.single = c.single.Trusting(func(*config.Mirror) []string { return []string{"main"} })
	c.serveSingle(func(m *raidstorage.Mirror) {
		c.keepsObject(m)
		c.must(siblings.Of(m).Forget(t.Context(), "unknown"))
		c.dropsObject(m)
	})
	_, err := os.Stat(notes)
	c.must(err)
}

// The path of the second backend leads through a file, which even root cannot search.
func TestOnlyAFullBackendMustBeAccessibleAtAFirstStart(t *testing.T) {
	for _, role := range []string{"async", "spare", "full"} {
		t.Run(role, func(t *testing.T) {
			c, notes := formerHost(t)
			c.must(os.Remove(notes))
			c.single = standalone(t, c.dir, file(c.dir, "main", "")+file(c.dir+"/disk", "second", "role "+role+"\n"))
			c.must(os.WriteFile(c.dir+"/disk", nil, 0o600))
			if role != "full" {
				c.serveSingle(c.dropsObject)
			} else if says := configtest.OpenFails(t, c.single); !strings.Contains(says, "which databases refer to this one") {
				t.Error(says)
			}
		})
	}
}

func TestUnreadNotesOfASpareKeepAllGarbage(t *testing.T) {
	c, notes := formerHost(t)
	c.must(errors.Join(os.Remove(notes), os.WriteFile(c.dir+"/second.fs.notes", []byte("{"), 0o600)))
	c.single = standalone(t, c.dir, file(c.dir, "main", "")+file(c.dir, "second", "role spare\n"))
	c.serveSingle(c.keepsObject)
}

// The file is left from a time without a mirror, and cp has made it look new.
func TestOutdatedReferrersOfAFileDoNotReplaceThoseOfACluster(t *testing.T) {
	c, _ := formerHost(t)
	plain, later := filepath.Join(c.dir, "main.fs.referrers"), time.Now().Add(time.Minute)
	text, err := statefile.Encode(json.RawMessage(`{"earlier":{"held":1}}`))
	c.must(errors.Join(err, os.WriteFile(plain, text, 0o600), os.Chtimes(plain, later, later)))
	c.serveSingle(func(m *raidstorage.Mirror) {
		c.must(siblings.Of(m).Forget(t.Context(), "earlier"))
		c.keepsObject(m)
	})
}

// noteDamage writes a note that raises a warning.
func (c *conversion) noteDamage() {
	text, err := statefile.Encode(damage.Transactions{More: true})
	c.must(errors.Join(err, os.WriteFile(filepath.Join(c.state, "damage.json"), text, 0o600)))
}

func (c *conversion) hasNoWarning(m *raidstorage.Mirror) {
	c.Helper()
	for _, w := range m.Status().Warnings {
		if strings.Contains(w.Kind, "damage") {
			c.Errorf("false alarm: %v", w)
		}
	}
}

func TestDamageThatAnEarlierAdoptionHasLeftRaisesNoAlarm(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.noteDamage()
	c.lead(c.hasNoWarning)
}

// The data file may have been replaced since the copy was written.
func TestAFirstStartInheritsNoDamageFromACopy(t *testing.T) {
	c := newConversion(t, asMirror)
	c.noteDamage()
	c.must(adopt(t, c.host, c.etcd))
	c.lead(func(*raidstorage.Mirror) {})
	c.leaveCluster()
	c.serveSingle(c.hasNoWarning)
}

func TestAClusterInheritsTheReferrersOfAServerThatItHasNotAdopted(t *testing.T) {
	c := newConversion(t, asMirror)
	c.leaveCluster() // the new configuration has another state directory
	c.lead(c.keepsObject)
}

func TestAStandbyThatBecomesASingleServerHasTheReferrers(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	c.must(os.RemoveAll(filepath.Join(c.dir, "main.fs.notes"))) // as on a host that has only received the data
	mirrors, _ := c.host.Migrating()
	update := migrate.StandbyCopier(func(ctx context.Context, _, note string) (json.RawMessage, error) {
		return c.etcd.ReadNote(ctx, note)
	}, slog.New(slog.DiscardHandler))
	update(t.Context(), mirrors)
	c.etcd = new(clusterStore) // it is lost
	update(t.Context(), mirrors)
	c.leaveCluster()
	c.serveSingle(c.keepsObject)
}

// Another host may lead first, and has no copy.
func TestAHostDoesNotStartWithReferrersThatTheClusterLacks(t *testing.T) {
	c := newConversion(t, asMirror)
	check := func(host *config.Config) error {
		return migrate.CheckUnadopted(host.Migrating())
	}
	c.must(os.Rename(c.state, c.state+".single"))
	if err := check(c.host); err == nil || !strings.Contains(err.Error(), "for storage other, which is not configured") {
		t.Errorf("without -adopt: %v", err)
	}
	c.must(os.Rename(c.state+".single", c.state))
	c.must(adopt(t, c.host, c.etcd))
	c.must(check(c.host))
}
