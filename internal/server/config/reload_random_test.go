package config_test

// Two servers get the same random edits of their files, one by reloads and the other by restarts. After each edit,
// they must have stored the same state, and must behave alike.

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// editedFile describes a file with the mirror main, which changes, and the mirror other. Main always has the full
// backends a and b, so that every quorum of keyEffects is valid.
type editedFile struct {
	keys     string            // lines of keyEffects
	disks    map[string]int    // of each backend of main
	settings map[string]string // more lines of a backend
	backups  map[string]int    // the interval of each, in seconds
	sites    string
	lastDisk int
}

func (f *editedFile) text() string {
	text := "<zeo>;address 127.0.0.1:0;</zeo>;<raidstorage main>;state-dir DIR/state;" + f.keys + ";"
	for _, name := range slices.Sorted(maps.Keys(f.disks)) {
		text += fmt.Sprintf("<filestorage %s>;path DIR/disk%d/Data.fs;blob-dir DIR/disk%[2]d/blobs;%s;</filestorage>;", name, f.disks[name], f.settings[name])
	}
	for _, name := range slices.Sorted(maps.Keys(f.backups)) {
		text += fmt.Sprintf("<backup %s>;url DIR/%[1]s;interval %ds;</backup>;", name, f.backups[name])
	}
	return text + "</raidstorage>;<raidstorage other>;state-dir DIR/other;<filestorage a>;path DIR/other.fs;</filestorage>;</raidstorage>;" + f.sites
}

func (f *editedFile) newDisk(backend string) { f.lastDisk++; f.disks[backend] = f.lastDisk }

// edit is a kind of change. It reports whether it applies to the file as it is.
type edit struct {
	name  string
	apply func(*editedFile) bool
}

func allEdits() []edit {
	setting := func(line string) edit {
		return edit{"give backend c: " + line, func(f *editedFile) bool {
			applies := f.disks["c"] > 0 && f.settings["c"] != line
			if applies {
				f.settings["c"] = line
			}
			return applies
		}}
	}
	sites := func(text string) edit {
		return edit{"sites: " + text, func(f *editedFile) bool { before := f.sites; f.sites = text; return before != text }}
	}
	all := []edit{
		{"add backend c", func(f *editedFile) bool {
			applies := f.disks["c"] == 0
			if applies {
				f.newDisk("c")
			}
			return applies
		}},
		{"remove backend c", func(f *editedFile) bool {
			applies := f.disks["c"] > 0
			delete(f.disks, "c")
			delete(f.settings, "c")
			return applies
		}},
		{"move backend c", func(f *editedFile) bool {
			applies := f.disks["c"] > 0
			if applies {
				f.newDisk("c")
			}
			return applies
		}},
		setting("role full"), setting("role async"), setting("role async;bandwidth 100MB"), setting("role spare"),
		{"add a backup, or change it", func(f *editedFile) bool { f.backups["first"]++; return true }},
		{"add another backup, or change it", func(f *editedFile) bool { f.backups["second"]++; return true }},
		{"remove a backup", func(f *editedFile) bool {
			applies := f.backups["first"] > 0
			delete(f.backups, "first")
			return applies
		}},
		sites("<site one>;database main main;database db other;</site>"),
		sites("<site one>;database main main;</site>;<site two>;database main other;</site>"),
		sites(""),
	}
	for _, k := range keyEffects() { // TestEveryMirrorKeyTakesEffect demands a row for each key
		if slices.Contains(config.ReloadableKeys(), strings.Fields(k.line)[0]) {
			all = append(all, edit{k.line, func(f *editedFile) bool { f.keys = k.line; return true }}) // the previous key returns to its default
		}
	}
	return all
}

// twin is one of the two servers.
type twin struct {
	*testing.T
	dir    string
	config *config.Config
	opened *running.Opened
}

func newTwin(t *testing.T, f *editedFile) *twin {
	w := &twin{T: t, dir: testutil.MemoryDir(t)}
	for _, name := range []string{"first", "second"} {
		w.must(os.Mkdir(filepath.Join(w.dir, name), 0o700))
		_, err := archive.Init(t.Context(), archive.Dir(filepath.Join(w.dir, name)), archive.Options{})
		w.must(err)
	}
	w.restart(f)
	t.Cleanup(func() {
		if w.opened != nil {
			w.must(w.opened.Close())
		}
	})
	return w
}

func (w *twin) must(err error) {
	w.Helper()
	testutil.Must(w, err)
}

func (w *twin) load(f *editedFile) *config.Config {
	for _, disk := range f.disks {
		w.must(os.MkdirAll(filepath.Join(w.dir, fmt.Sprint("disk", disk)), 0o700))
	}
	file := filepath.Join(w.dir, "zeo.conf")
	w.must(os.WriteFile(file, []byte(strings.NewReplacer("DIR", w.dir, ";", "\n").Replace(f.text())), 0o600))
	c, err := config.Load(file, config.Options{})
	w.must(err)
	return c
}

func (w *twin) restart(f *editedFile) {
	if w.opened != nil {
		w.must(w.opened.Close())
	}
	var err error
	w.config = w.load(f)
	w.opened, err = running.Open(w.Context(), w.config, nil)
	w.must(err)
}

func (w *twin) reload(f *editedFile) {
	next := w.load(f)
	w.must(testutil.Retry(w.Context(), time.Minute, time.Millisecond, func() error { // it does not wait for a resync
		_, err := w.opened.Reload(w.Context(), w.config, next, nil, false)
		return err
	}))
	w.config = next
}

// observe commits, and describes the server when that has reached all backends and backups.
func (w *twin) observe() map[string]string {
	m := w.opened.Mirrors["main"]
	storagetest.Commit(w.T, m, map[storage.OID]string{0: storagetest.Pickled("")})
	var st raidstorage.Status
	testutil.Eventually(w.T, time.Minute, time.Millisecond, "the commit on every backend", func() bool {
		st = m.Status()
		return st.Condition == raidstorage.Optimal && !slices.ContainsFunc(st.Backends, func(b raidstorage.BackendStatus) bool {
			return b.Role != raidstorage.RoleSpare && (b.LastTID != st.LastTID || b.Recovery != nil || b.Successor != "")
		})
	})
	seen := map[string]string{
		"quorum":    fmt.Sprint(st.WriteQuorum),
		"temp dirs": fmt.Sprint(w.opened.TempDirs("main")),
		"sites":     fmt.Sprint(siblings.Of(m).Sites().Declared("main"), siblings.Of(m).Sites().Together("main", "other")),
	}
	for _, k := range keyEffects() {
		seen["setting "+k.field] = setting(w.T, w.config, w.opened, k.field)
	}
	for _, b := range st.Backends {
		seen["backend "+b.Name] = fmt.Sprint(b.Place, b.Role, b.Configured)
	}
	for _, b := range w.opened.Backups("main") {
		seen["backup "+b.Name] = b.URL
	}
	for field, value := range reflect.ValueOf(st.Membership).Fields() {
		if slices.Contains([]string{"Members", "InSync", "Disabled", "Damaged", "Roles", "Identities", "Overruled", "Told", "Interim"}, field.Name) {
			seen["record "+field.Name] = fmt.Sprint(value)
		}
	}
	var note map[string]any
	text, err := os.ReadFile(filepath.Join(w.dir, "state", "server.json"))
	w.must(err)
	w.must(json.Unmarshal(text, &note))
	seen["server.json"] = fmt.Sprint(note)
	for key, value := range seen {
		seen[key] = strings.ReplaceAll(value, w.dir, "DIR")
	}
	return seen
}

func TestReloadsAndRestartsEndAlike(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_RELOADS", seeded.Size(1, 3))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			f := &editedFile{disks: map[string]int{"a": 1, "b": 2}, lastDisk: 2, settings: make(map[string]string), backups: make(map[string]int)}
			reloaded, restarted := newTwin(t, f), newTwin(t, f)
			random, edits := rand.New(rand.NewPCG(seed, 0)), allEdits()
			for unused := slices.Clone(edits); len(unused) > 0; { // every kind occurs
				e := unused[random.IntN(len(unused))]
				if !e.apply(f) {
					if e = edits[random.IntN(len(edits))]; !e.apply(f) {
						continue
					}
				}
				unused = slices.DeleteFunc(unused, func(other edit) bool { return other.name == e.name })
				t.Log(e.name)
				reloaded.reload(f)
				restarted.restart(f)
				if d := diff(reloaded.observe(), restarted.observe()); d != "" {
					t.Fatalf("RAIDSTORAGE_SEED=%d: -reloaded +restarted:\n%s", seed, d)
				}
			}
			for _, w := range []*twin{reloaded, restarted} {
				w.must(w.opened.Close())
				w.opened = nil
				configtest.WantOnlyListedFiles(t, filepath.Join(w.dir, "state"), statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles,
					statekinds.OfStandalone, statekinds.OfDirectory)
			}
		})
	}
}
