//go:build interop

package kv_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
)

// site is a file that Go and testdata/peer.py open in turn.
type site struct {
	t        *testing.T
	dir      string
	requests *json.Encoder
	replies  *json.Decoder
}

type pythonStep struct {
	Key string
	entry
	Delete bool
}

func newSite(t *testing.T) *site {
	dir := t.TempDir()
	cmd := exec.Command(testutil.Python(t), "testdata/peer.py", dir+"/Data.fs", dir+"/blobs")
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	testutil.Must(t, err)
	out, err := cmd.StdoutPipe()
	testutil.Must(t, err)
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() { testutil.Must(t, errors.Join(in.Close(), cmd.Wait())) })
	return &site{t, dir, json.NewEncoder(in), json.NewDecoder(out)}
}

// inPython commits the steps and the code, runs BTrees.check, and returns the contents of the bucket.
func (s *site) inPython(code string, steps ...pythonStep) (all model) {
	s.t.Helper()
	testutil.Must(s.t, s.requests.Encode(map[string]any{"Code": code, "Steps": steps}))
	testutil.Must(s.t, s.replies.Decode(&all))
	return all
}

func (s *site) inGo(use func(db *filestorage.Storage, last storage.TID)) {
	db, err := filestorage.Open(s.t.Context(), s.dir+"/Data.fs", filestorage.Options{BlobDir: s.dir + "/blobs"})
	testutil.Must(s.t, err)
	defer func() { testutil.Must(s.t, db.Close()) }()
	last, err := db.LastTID(s.t.Context())
	testutil.Must(s.t, err)
	use(db, last)
}

// pythonSteps returns random steps, and applies them to m. It also returns the keys that they change.
func pythonSteps(r *rand.Rand, m model) (steps []pythonStep, changes []string) {
	before, written := maps.Clone(m), make(map[string]bool)
	for range 100 {
		step := pythonStep{Key: randomKey(r), Value: fmt.Sprint(r.Int()), Delete: r.IntN(3) == 0}
		if r.IntN(20) == 0 {
			step.Blob = "blob " + step.Value
			m[step.Key] = step.entry
		}
		m[step.Key] = entry{step.Value, m[step.Key].Blob}
		if step.Delete {
			delete(m, step.Key)
		}
		steps, written[step.Key] = append(steps, step), true
	}
	for _, key := range slices.Sorted(maps.Keys(written)) {
		_, was := before[key]
		if _, is := m[key]; was || is {
			changes = append(changes, key)
		}
	}
	return steps, changes
}

func TestGoAndPythonAlternateOnOneTree(t *testing.T) {
	t.Parallel()
	s, r, m := newSite(t), rand.New(rand.NewPCG(seeded.Seed(t), 0)), make(model)
	for round := range 16 {
		s.inGo(func(db *filestorage.Storage, _ storage.TID) {
			tid := update(t, db, func(b *kv.Bucket) (err error) {
				if round >= 8 {
					kv.ShrinkNodes(b)
				}
				for range 200 {
					err = errors.Join(err, randomStep(r, b, m, make(map[string]bool)))
				}
				return err
			})
			if round%4 == 1 {
				testutil.Must(t, db.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}))
			}
		})
		code := ""
		if round%4 == 3 {
			code = "db.pack()"
		}
		if diff := cmp.Diff(m, s.inPython(code)); diff != "" {
			t.Fatalf("Python reads (-want +got):\n%s", diff)
		}
		steps, changes := pythonSteps(r, m)
		s.inPython("", steps...)
		s.inGo(func(db *filestorage.Storage, last storage.TID) {
			if diff := cmp.Diff(m, model(contents(t, db))) + cmp.Diff(changes, changesOf(t, db, last)); diff != "" {
				t.Fatalf("Go reads (-want +got):\n%s", diff)
			}
		})
	}
}

func TestPythonsAdditionsSurviveWrites(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.inPython(`loop = []; loop.append(loop); root.update(loop=loop, app=PersistentMapping(title="site"))`)
	s.inGo(func(db *filestorage.Storage, _ storage.TID) {
		update(t, db, func(b *kv.Bucket) error { return errors.Join(b.Put("a", []byte("old")), b.Put("b", nil)) })
	})
	s.inPython(`
a, tags = tree["a"], ["\udc80", {1}, 2**70]
a.update(copy=a["value"], tags=tags, same=tags, day=datetime.date(2027, 1, 9), app=root["app"])
tree["b"].note = "attribute"`)
	s.inGo(func(db *filestorage.Storage, _ storage.TID) {
		for range 2 {
			tid := update(t, db, func(b *kv.Bucket) error { return errors.Join(putBlob(b, "a", "new", "blob"), b.Put("b", []byte("b"))) })
			if diff := cmp.Diff([]string{"a", "b"}, changesOf(t, db, tid)); diff != "" {
				t.Error(diff)
			}
		}
	})
	got := s.inPython(`
a = tree["a"]
assert root["loop"][0] is root["loop"] and root["app"]["title"] == "site"
assert list(a) == ["value", "copy", "tags", "same", "day", "app", "blob"], list(a)
assert a["copy"] == b"old" and a["tags"] == ["\udc80", {1}, 2**70] and a["same"] is a["tags"]
assert a["day"] == datetime.date(2027, 1, 9) and a["app"] is root["app"] and tree["b"].note == "attribute"`)
	if diff := cmp.Diff(model{"a": {"new", "blob"}, "b": {Value: "b"}}, got); diff != "" {
		t.Error(diff)
	}
}

func TestChangesNameWhatPythonChangesWithoutALeaf(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var all []string
	s.inGo(func(db *filestorage.Storage, _ storage.TID) {
		fill(t, db, 100)
		update(t, db, func(b *kv.Bucket) error { return putBlob(b, numbered(5), "", "old") })
		all = model(contents(t, db)).keys("", "")
	})
	const undo = `db.undo(db.undoLog(0, 1)[0]["id"])`
	for _, c := range []struct {
		code string
		want []string
	}{
		{`with tree["00005"]["blob"].open("w") as f: f.write(b"new")`, all[5:6]},
		{`tree["00005"]["value"] = b"new"`, all[5:6]},
		{`tree.clear()`, all},
		{undo, all},
		{`del root["photos"]`, all},
		{undo, all},
	} {
		s.inPython(c.code)
		s.inGo(func(db *filestorage.Storage, last storage.TID) {
			if diff := cmp.Diff(c.want, changesOf(t, db, last)); diff != "" {
				t.Errorf("%s (-want +got):\n%s", c.code, diff)
			}
			view(t, db, func(b *kv.Bucket) error {
				if info, err := b.Stat(numbered(5)); len(c.want) == 1 && info.TID != last {
					t.Errorf("%s: Stat returns %+v, %v; want %v", c.code, info, err, last)
				}
				return nil
			})
		})
	}
}
