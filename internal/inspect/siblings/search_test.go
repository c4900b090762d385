package siblings_test

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// files is a server with the storages a, b and c outside mirrors. Object 1 of a is unreachable in a itself.
type files struct {
	site
	dir      string // for the notes
	sections []string
	disks    map[string]storage.Storage
	left     int // the read that counts it down to 0 fails
}

func newFiles(t *testing.T, sections ...string) *files {
	f := &files{site: site{T: t}, dir: t.TempDir(), sections: sections, disks: make(map[string]storage.Storage)}
	for _, name := range []string{"a", "b", "c"} {
		f.disks[name] = memstorage.New(name)
		f.put(name, objects{0: near()})
	}
	f.put("a", objects{1: near()})
	f.open("a", "b", "c")
	return f
}

// open starts the server with the named storages.
func (f *files) open(names ...string) {
	f.set = siblings.NewSet()
	all := make(map[string]storage.Storage)
	for _, name := range names {
		all[name] = flakyFile{f.disks[name], f}
		f.set.Of(name).Configure(siblings.Options{Path: filepath.Join(f.dir, name)})
	}
	if f.sections != nil {
		f.declare(f.sections...)
	}
	f.set.Opened(all)
}

func (f *files) put(name string, records objects) storage.TID {
	return storagetest.Commit(f.T, f.disks[name], records)
}

func (f *files) packAlone(name string) {
	f.must(f.disks[name].(storage.Packer).Pack(f.Context(), storage.PackOptions{Through: storage.MaxTID}))
}

func (f *files) last(name string) storage.TID {
	tid, err := f.disks[name].LastTID(f.Context())
	f.must(err)
	return tid
}

// loseLast commits records, lets the server see them, and takes the storage back to before them.
func (f *files) loseLast(name string, records objects) {
	before := f.last(name)
	last := f.put(name, records)
	f.wantKept(true)
	f.must(f.disks[name].(storage.Truncater).TruncateAfter(f.Context(), before, last))
}

// keeps reports whether a pack of a would keep object 1.
func (f *files) keeps() bool {
	search, err := f.set.Of("a").Search(f.Context(), f.last("a"), []storage.OID{1})
	return err != nil || len(search.Garbage()) == 0
}

func (f *files) wantKept(want bool) {
	f.Helper()
	if got := f.keeps(); got != want {
		f.Errorf("the object stays: %v, want %v", got, want)
	}
}

// examine looks for the references to a, as a verification does.
func (f *files) examine() {
	all, unpaced := func(storage.OID) bool { return true }, func(context.Context, int64) error { return nil }
	_, _ = f.set.Of("a").Others(f.Context()).Entries(f.Context(), all, unpaced) // only the effect on packs matters
}

type flakyFile struct {
	storage.Storage
	server *files
}

func (s flakyFile) fault() error {
	if s.server.left--; s.server.left == 0 {
		return storagetest.ErrInjected
	}
	return nil
}

func (s flakyFile) LastTID(ctx context.Context) (storage.TID, error) {
	if err := s.fault(); err != nil {
		return 0, err
	}
	return s.Storage.LastTID(ctx)
}

func (s flakyFile) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if err := s.fault(); err != nil {
		return storage.Revision{}, err
	}
	return s.Storage.LoadBefore(ctx, oid, before)
}

func (s flakyFile) Pack(context.Context, storage.PackOptions) error { return errors.ErrUnsupported }

func (s flakyFile) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	if err := s.fault(); err != nil {
		return nil, err
	}
	return s.Storage.(storage.GarbageFinder).FindGarbage(ctx, through, decide)
}

func (s flakyFile) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range failingSteps(s.Storage.Iterate(ctx, from, through), s.fault) {
			if err == nil {
				txn = new(*txn)
				txn.Records = failingSteps(txn.Records, s.fault)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func failingSteps[T any](all iter.Seq2[T, error], fault func() error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for v, err := range all {
			if err = errors.Join(err, fault()); err != nil {
				yield(*new(T), err)
				return
			}
			if !yield(v, nil) {
				return
			}
		}
	}
}

// Each read fails in turn. Neither that search nor the next one may give up the object.
func TestAFailedReadGivesUpNoObject(t *testing.T) {
	t.Parallel()
	refer := func(f *files) { f.put("b", objects{0: far(1)}) }
	search := func(f *files) { f.wantKept(true) }
	for name, c := range map[string]struct {
		sections     []string
		history, use func(*files)
	}{
		"a reference":         {nil, refer, search},
		"a wrong declaration": {[]string{"main=b else=c"}, refer, search},
		"a verification":      {nil, refer, (*files).examine},
		"a lost history":      {nil, func(f *files) { f.loseLast("b", objects{0: far(1)}); f.open("a", "b", "c") }, search},
		"a path out and back": {nil, func(f *files) {
			f.put("a", objects{0: far(2)})
			f.put("b", objects{2: far(1)})
			f.put("b", objects{0: near()})
			f.packAlone("b")
		}, search},
		"a file that packs at once": {nil, refer, func(f *files) {
			if o, err := f.set.Of("a").SearchAtOnce(f.Context(), flakyFile{f.disks["a"], f}, f.last("a")); err == nil && o.IsComplete() {
				f.Error("the file may remove all its garbage")
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for n, fired := 1, true; fired; n++ {
				f := newFiles(t, c.sections...)
				c.history(f)
				f.left = n
				c.use(f)
				fired, f.left = f.left <= 0, 0
				if f.wantKept(true); t.Failed() {
					t.Fatalf("after the failure of read %d", n)
				}
			}
		})
	}
}

// A part of a log without references is read only once.
func TestAnEarlierPassDoesNotHideAnUnreadableRecord(t *testing.T) {
	t.Parallel()
	for name, pass := range map[string]func(*files){
		"a verification": (*files).examine,
		"a search that skips it": func(f *files) {
			f.set.Of("a").SkipUnreadable(true)
			f.wantKept(false)
			f.set.Of("a").SkipUnreadable(false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFiles(t)
			f.put("b", objects{0: strings.TrimSuffix(near(), ".")})
			f.put("b", objects{2: near()})
			pass(f)
			f.wantKept(true)
			f.put("b", objects{2: near()})
			f.wantKept(true)
			f.wantKept(true)
		})
	}
}

func TestASavedSurveyDoesNotHideTheReferencesOfAnotherFile(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		sections []string
		earlier  storage.TID
	}{
		"rewritten with the same tid":      {[]string{"main=b else=a", "main=c"}, 0},
		"of another site, with other tids": {[]string{"main=b", "main=a", "main=c"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFiles(t, c.sections...)
			_, err := f.set.Of("b").Search(t.Context(), 0, nil) // it saves its survey
			f.must(err)
			tid := f.last("b") - c.earlier
			f.disks["b"] = memstorage.New("b")
			storagetest.Transact(t, f.disks["b"], storage.Meta{TID: tid}, func(txn storage.Txn) error {
				return txn.Store(t.Context(), 0, 0, []byte(far(1)))
			})
			f.put("b", objects{2: near()})
			f.open("a", "b", "c")
			f.wantKept(true)
		})
	}
}

func TestAReferrerThatMayBeAbsentKeepsAllGarbage(t *testing.T) {
	t.Parallel()
	damageNote := func(f *files, name string) {
		f.must(os.WriteFile(filepath.Join(f.dir, name+".referrers"), []byte("damaged"), 0o600))
	}
	for name, history := range map[string]func(*files){
		"the list is damaged": func(f *files) { damageNote(f, "a") },
		"the list of a storage on the path is damaged": func(f *files) {
			f.put("b", objects{2: far(1)})
			f.put("b", objects{0: near()})
			f.packAlone("b")
			f.wantKept(false)
			damageNote(f, "b")
		},
		"it was encrypted": func(f *files) {
			f.put("b", objects{0: ".eabcdef"})
			f.must(f.set.Watch().Close())
			f.open("a", "c")
		},
		"the list cannot be saved": func(f *files) {
			f.must(os.Remove(f.dir))
			f.loseLast("b", objects{0: far(1)})
		},
		"the list could be saved only later": func(f *files) {
			f.must(os.Remove(f.dir))
			f.put("b", objects{0: far(1)})
			f.wantKept(true)
			f.must(os.Mkdir(f.dir, 0o700))
			f.wantKept(true)
			f.open("a", "c")
		},
		"an operator tried to forget it while it was served": func(f *files) {
			f.put("b", objects{0: far(1)})
			f.wantKept(true)
			if f.set.Of("a").Forget(f.Context(), "b") == nil {
				f.Error("the storage was forgotten")
			}
			f.open("a", "c")
		},
		"an older entry for it is inherited": func(f *files) {
			older, err := json.Marshal(map[string]storage.TID{"held": f.last("b")})
			f.loseLast("b", objects{0: far(1)})
			f.must(errors.Join(err, f.set.Of("a").Inherit(f.Context(), "b", older)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				f := newFiles(t)
				history(f)
				f.wantKept(true)
			})
		})
	}
}

func TestAReferrerIsNotForgottenBecauseItsSurveyFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for n, fired := 1, true; fired; n++ {
			f := newFiles(t)
			f.put("b", objects{0: far(1)})
			f.wantKept(true)
			f.open("a", "b", "c")
			f.left = n
			watch := f.set.Watch()
			synctest.Wait()
			fired, f.left = f.left <= 0, 0
			note, err := os.ReadFile(filepath.Join(f.dir, "a.referrers"))
			f.must(errors.Join(err, watch.Close(), os.WriteFile(filepath.Join(f.dir, "a.referrers"), note, 0o600))) // as after a crash
			f.open("a", "c")
			f.wantKept(true)
		}
	})
}
