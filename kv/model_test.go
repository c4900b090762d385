package kv_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// model is a sorted map.
type model map[string]entry

func (m model) keys(from, to string) []string {
	keys := slices.Sorted(maps.Keys(m))
	keys = slices.DeleteFunc(keys, func(key string) bool { return key < from || to != "" && key >= to })
	return append([]string(nil), keys...)
}

// randomKey includes characters whose order in UTF-16 differs from that of their code points.
func randomKey(r *rand.Rand) string {
	alphabet := []rune("\x00ab/ä\uffff\U0001f600")
	var key strings.Builder
	for range 1 + min(2, r.IntN(8)) {
		key.WriteRune(alphabet[r.IntN(len(alphabet))])
	}
	return key.String()
}

// randomStep applies one operation to b and to m, and notes the keys that it writes.
func randomStep(r *rand.Rand, b *kv.Bucket, m model, written map[string]bool) error {
	key, value := randomKey(r), strings.Repeat(fmt.Sprint(r.IntN(100)), []int{0, 1, 200}[r.IntN(3)])
	switch n := r.IntN(100); {
	case n < 60:
		m[key], written[key] = entry{value, m[key].Blob}, true
		return b.Put(key, []byte(value))
	case n < 65:
		m[key], written[key] = entry{value, "blob " + value}, true
		return putBlob(b, key, value, m[key].Blob)
	case n < 80:
		delete(m, key)
		written[key] = true
		return b.Delete(key)
	case n < 81: // whole subtrees, from within the loop
		to := randomKey(r)
		if r.IntN(4) == 0 {
			key, to = "", ""
		}
		for _, key := range m.keys(key, to) {
			delete(m, key)
			written[key] = true
		}
		for key, err := range b.Keys(key, to) {
			if err = errors.Join(err, b.Delete(key)); err != nil {
				return err
			}
		}
	case n < 85:
		to := randomKey(r)
		if got, err := keysOf(b, key, to); err != nil || !slices.Equal(got, m.keys(key, to)) {
			return fmt.Errorf("the keys from %q to %q are %q (%w), want %q", key, to, got, err, m.keys(key, to))
		}
	default:
		want, exists := m[key]
		if got, err := b.Get(key); string(got) != want.Value || (got != nil) != exists || errors.Is(err, storage.ErrNotFound) == exists {
			return fmt.Errorf("%q is %q (%w), want %q, %t", key, got, err, want.Value, exists)
		}
	}
	return nil
}

// history applies random transactions to a mirror, and keeps the model of each that no pack has removed.
type history struct {
	t      *testing.T
	r      *rand.Rand
	mirror *storagetest.Mirror
	tids   []storage.TID
	models []model
}

func (h *history) last() model { return h.models[len(h.models)-1] }

func (h *history) transact() {
	errAbort := errors.New("aborted")
	next, written, abort := maps.Clone(h.last()), make(map[string]bool), h.r.IntN(10) == 0
	tid, err := tryUpdate(h.t, h.mirror, func(b *kv.Bucket) error {
		kv.ShrinkNodes(b)
		for range 1 + h.r.IntN(40) {
			if err := randomStep(h.r, b, next, written); err != nil {
				return err
			}
		}
		if abort {
			return errAbort
		}
		return nil
	})
	if abort && err == errAbort {
		return
	}
	testutil.Must(h.t, err)
	if tid == h.tids[len(h.tids)-1] {
		return
	}
	var want []string
	for _, key := range slices.Sorted(maps.Keys(written)) {
		_, was := h.last()[key]
		if _, is := next[key]; was || is {
			want = append(want, key)
		}
	}
	h.committed(tid, next, want)
	if h.r.IntN(8) == 0 {
		tid, err = storage.Revert(h.t.Context(), h.mirror, storage.Meta{}, tid)
		testutil.Must(h.t, err)
		h.committed(tid, h.models[len(h.models)-2], want)
	}
}

func (h *history) committed(tid storage.TID, m model, changes []string) {
	h.tids, h.models = append(h.tids, tid), append(h.models, m)
	if got := changesOf(h.t, h.mirror, tid); !slices.Equal(got, changes) {
		h.t.Fatalf("the changes are %q, want %q", got, changes)
	}
}

func (h *history) compareAt(i int) {
	testutil.Must(h.t, storage.ViewAt(h.t.Context(), h.mirror, h.tids[i], inBucket(func(b *kv.Bucket) error {
		got, err := readAll(b)
		if diff := cmp.Diff(h.models[i], model(got)); err == nil && diff != "" {
			err = fmt.Errorf("at %v (-want +got):\n%s", h.tids[i], diff)
		}
		return err
	})))
}

func (h *history) heal() {
	h.mirror.Heal("a")
	h.mirror.Heal("b")
	testutil.Must(h.t, h.mirror.WaitFor(h.t.Context(), raidstorage.Optimal))
}

func TestBucketEqualsSortedMapThroughFaultsPacksAndUndo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
		h := &history{t: t, r: r, mirror: storagetest.NewMirror(t, "a", "b")}
		h.committed(put(t, h.mirror, "a", "first"), model{"a": {Value: "first"}}, []string{"a"})
		height := 0
		for range seeded.Size(30, 200) {
			h.transact()
			height = max(height, shapeOf(t, h.mirror).height)
			switch r.IntN(10) {
			case 0:
				h.heal()
				h.mirror.Fail([]string{"a", "b"}[r.IntN(2)])
			case 1:
				h.heal()
				i := r.IntN(len(h.tids))
				testutil.Must(t, h.mirror.Pack(t.Context(), storage.PackOptions{Through: h.tids[i], GC: true}))
				h.tids, h.models = h.tids[i:], h.models[i:]
				h.compareAt(0)
			case 2, 3:
				h.compareAt(r.IntN(len(h.tids)))
			}
		}
		h.heal()
		for _, name := range []string{"a", "b"} {
			if diff := cmp.Diff(h.last(), model(contents(t, h.mirror.Backend(name)))); diff != "" {
				t.Errorf("backend %s (-want +got):\n%s", name, diff)
			}
		}
		if height < 4 {
			t.Errorf("the tree had only %d levels", height)
		}
	})
}
