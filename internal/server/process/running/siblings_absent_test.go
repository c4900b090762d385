package running_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// restarts runs one server after the other in a directory. Each has the storage "packed".
type restarts struct {
	*testing.T
	*running.Opened
	dir, packed string
}

func newRestarts(t *testing.T, packed string, others ...string) *restarts {
	t.Parallel()
	r := &restarts{T: t, dir: t.TempDir(), packed: packed}
	r.restart(nil, others...)
	t.Cleanup(func() { r.must(r.Close()) })
	r.put("packed", records{0: storagetest.Pickled(""), 1: storagetest.Pickled("")})
	return r
}

func durableMirror(name string) string {
	return configtest.MirrorSection(name, "", "state-dir $CONFIG_DIR/"+name)
}

func (r *restarts) must(err error) {
	r.Helper()
	testutil.Must(r, err)
}

func (r *restarts) restart(meanwhile func(), others ...string) {
	if r.Opened != nil {
		r.must(r.Close())
	}
	if meanwhile != nil {
		meanwhile()
	}
	o, err := running.Open(r.Context(), siblingSections(r.T, r.dir, append([]string{r.packed}, others...)...), nil)
	r.must(err)
	r.Opened = o
}

func (r *restarts) put(name string, all records) { storagetest.Commit(r.T, r.Storages[name], all) }

// otherFile returns a function that gives the storage "other" its present contents again.
func (r *restarts) otherFile() (putBack func()) {
	path := filepath.Join(r.dir, "other.fs")
	data, err := os.ReadFile(path)
	r.must(err)
	return func() {
		r.must(os.RemoveAll(path + ".index"))
		r.must(os.WriteFile(path, data, 0o600))
	}
}

// wantPack packs, and checks whether object 1 stays and a mirror warns.
func (r *restarts) wantPack(stays, warns bool) {
	r.Helper()
	r.put("packed", records{0: storagetest.Pickled("")})
	if got := survivesPack(r.T, r.Storages["packed"]); got != stays {
		r.Fatalf("the object stays: %t", got)
	}
	if m := r.Mirrors["packed"]; m != nil {
		all := m.Status().Warnings
		if slices.ContainsFunc(all, func(w raidstorage.Warning) bool { return w.Kind == "referrer-missing" }) != warns {
			r.Fatalf("the warnings are %v", all)
		}
	}
}

// Without rule K21: A database is left out of the configuration for a repair, and a pack removes what was moved to it.
func TestGarbageStaysUntilAMissingReferrerIsForgotten(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"), durableMirror("other"))
	r.put("other", records{0: referenceToOne}) // no pack has seen it
	if siblings.Of(r.Mirrors["packed"]).Forget(t.Context(), "other") == nil {
		t.Error("a storage that is served was forgotten")
	}
	r.restart(nil)
	r.wantPack(true, true)
	r.restart(nil, durableMirror("other"))
	r.wantPack(true, false)
	r.restart(nil)
	r.must(siblings.Of(r.Mirrors["packed"]).Forget(t.Context(), "other"))
	r.restart(nil)
	r.wantPack(false, false)
}

func TestAReferrerThatHasLostItsHistoryIsNotEmpty(t *testing.T) {
	for name, commitsBefore := range map[string]int{"disk not mounted": 0, "older copy": 1} {
		t.Run(name, func(t *testing.T) {
			other, empty := fileSection("other"), storagetest.Pickled("")
			r := newRestarts(t, durableMirror("packed"), other)
			for range commitsBefore {
				r.put("other", records{0: empty})
			}
			var lose, bringBack func()
			r.restart(func() { lose = r.otherFile() }, other)
			r.put("other", records{0: referenceToOne})
			r.restart(func() { bringBack = r.otherFile(); lose() }, other)
			r.put("other", records{0: empty}) // clients use it, and the nightly packs begin with it
			survivesPack(t, r.Storages["other"])
			r.wantPack(true, true)
			r.restart(bringBack, other)
			r.wantPack(true, false)
		})
	}
}

func TestAFileOutsideAMirrorRemembersItsReferrers(t *testing.T) {
	r := newRestarts(t, fileSection("packed"), fileSection("other"))
	r.put("other", records{0: referenceToOne})
	r.wantPack(true, false)
	r.restart(nil)
	r.wantPack(true, false)
	r.must(os.Remove(filepath.Join(r.dir, "packed.fs.referrers")))
	r.wantPack(false, false)
}

func TestAnUnrelatedStorageLeavesWithoutAWarning(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"), durableMirror("other"))
	r.put("other", records{0: storagetest.Pickled("")})
	r.restart(nil)
	r.wantPack(false, false)
}

func TestASessionStorageStartsEmptyWithoutAWarning(t *testing.T) {
	const sessions = "<temporarystorage other>\n</temporarystorage>\n"
	r := newRestarts(t, durableMirror("packed"), sessions)
	r.put("other", records{0: referenceToOne})
	r.wantPack(true, false)
	r.restart(nil, sessions)
	r.wantPack(false, false)
}

func TestAPackOfAReferrerIsNoLossOfItsHistory(t *testing.T) {
	for name, other := range map[string]string{"file": fileSection("other"), "mirror": durableMirror("other")} {
		t.Run(name, func(t *testing.T) {
			r := newRestarts(t, durableMirror("packed"), other)
			r.put("other", records{0: referenceToOne})
			r.put("other", records{2: storagetest.Pickled("garbage")}) // the pack removes the last transaction
			r.wantPack(true, false)
			survivesPack(t, r.Storages["other"])
			r.wantPack(true, false)
			r.put("other", records{0: storagetest.Pickled("")})
			survivesPack(t, r.Storages["other"])
			r.wantPack(false, false)
		})
	}
}

func TestAStorageThatRefersOnlyThroughAnotherKeepsItsObjects(t *testing.T) {
	const site = "<site s>\ndatabase md middle\n"
	r := newRestarts(t, durableMirror("packed"), durableMirror("middle"), durableMirror("other"), site+"database o other\n</site>\n")
	r.put("middle", records{0: storagetest.Pickled(""), 1: referenceToOne})
	r.put("other", records{0: strings.Replace(referenceToOne, "db", "md", 1)})
	survivesPack(t, r.Storages["middle"])
	r.restart(nil, durableMirror("middle"), site+"</site>\n")
	r.wantPack(true, false)
}

// A crash may precede the survey of its first reference.
func TestADeclaredDatabaseIsMissedBeforeItIsSeenToRefer(t *testing.T) {
	r := newRestarts(t, durableMirror("packed"), durableMirror("other"), "<site s>\ndatabase db packed\ndatabase o other\n</site>\n")
	r.put("other", records{0: storagetest.Pickled("")})
	r.restart(nil)
	r.wantPack(true, true)
}
