package kv_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestHandlesShareTheirChanges(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) (err error) {
		var handles []*kv.Bucket
		for _, name := range []string{bucketName, "other", bucketName} {
			b, err := kv.Open(tx, name)
			testutil.Must(t, err)
			handles = append(handles, b)
		}
		for i, b := range handles {
			err = errors.Join(err, b.Put(numbered(i), nil))
		}
		return err
	})
	testutil.Must(t, err)
	if diff := cmp.Diff(map[string]entry{numbered(0): {}, numbered(2): {}}, contents(t, s)); diff != "" {
		t.Error(diff)
	}
}

func TestMissingBucketIsEmptyAndIsNotCreated(t *testing.T) {
	t.Parallel()
	tid := update(t, newStorage(t), func(b *kv.Bucket) error {
		if _, err := b.Get("a"); !errors.Is(err, storage.ErrNotFound) {
			t.Errorf("Get: %v", err)
		}
		if keys, err := keysOf(b, "", ""); keys != nil || err != nil {
			t.Errorf("Keys: %q, %v", keys, err)
		}
		return b.Delete("a")
	})
	if tid != 0 {
		t.Errorf("transaction %v was committed", tid)
	}
}

func TestIgnoredErrorOfPutFailsTheTransaction(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	for name, write := range map[string]func(*kv.Bucket) error{
		"empty key":   func(b *kv.Bucket) error { return b.Put("", nil) },
		"not UTF-8":   func(b *kv.Bucket) error { return b.Put("\xff", nil) },
		"long key":    func(b *kv.Bucket) error { return b.Put(strings.Repeat("k", 32<<10+1), nil) },
		"large value": func(b *kv.Bucket) error { return b.Put("k", make([]byte, 64<<20+1)) },
		"blob's key":  func(b *kv.Bucket) error { return putBlob(b, "\xff", "", "blob") },
	} {
		_, err := tryUpdate(t, s, func(b *kv.Bucket) error {
			testutil.Must(t, b.Put("valid", nil))
			_ = write(b)
			return nil
		})
		if !errtype.Is[*storage.InvalidError](err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		b, err := kv.Open(tx, "\xff")
		testutil.Must(t, err)
		return b.Put("k", nil)
	})
	if !errtype.Is[*storage.InvalidError](err) {
		t.Errorf("a name that is not UTF-8: %v", err)
	}
	if got := contents(t, s); len(got) > 0 {
		t.Errorf("%v was committed", got)
	}
}

func TestViewsAndEndedTransactionsRefuseChanges(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	put(t, s, "a", "1")
	_ = storage.View(t.Context(), s, inBucket(func(b *kv.Bucket) error {
		if err := b.Delete("a"); !errtype.Is[*storage.ReadOnlyError](err) {
			t.Errorf("Delete in a view: %v", err)
		}
		return nil
	}))
	var ended *kv.Bucket
	update(t, s, func(b *kv.Bucket) error {
		ended = b
		return b.Put("b", nil)
	})
	if _, err := keysOf(ended, "", ""); !errtype.Is[*storage.TxnStateError](err) {
		t.Errorf("Keys after the end: %v", err)
	}
	if err := ended.Delete("a"); !errtype.Is[*storage.TxnStateError](err) {
		t.Errorf("Delete after the end: %v", err)
	}
}

func TestValuesBelongToTheCaller(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	update(t, s, func(b *kv.Bucket) error {
		value := []byte("kept")
		testutil.Must(t, b.Put("a", value))
		clear(value)
		value, err := b.Get("a")
		clear(value)
		for item := range b.Range("", "") {
			clear(item.Value)
		}
		return err
	})
	if got := contents(t, s)["a"].Value; got != "kept" {
		t.Errorf("the value is %q", got)
	}
}

func TestLoopMayWriteOtherKeys(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	fill(t, s, 100)
	update(t, s, func(b *kv.Bucket) error {
		want, err := keysOf(b, "", "")
		testutil.Must(t, err)
		var got []string
		for key, err := range b.Keys("", "") {
			testutil.Must(t, errors.Join(err, b.Put(numbered(50), []byte(key))))
			if got = append(got, key); key == numbered(20) {
				testutil.Must(t, errors.Join(b.Put(key+"+", nil), b.Put("0", nil)))
			}
		}
		if diff := cmp.Diff(slices.Insert(want, 21, numbered(20)+"+"), got); diff != "" {
			t.Error(diff)
		}
		return nil
	})
}

func TestNodesHavePythonsSizes(t *testing.T) {
	t.Parallel()
	for keys, want := range map[int][3]int{30: {1, 30, 0}, 31: {2, 16, 2}, 3765: {2, 30, 250}, 3766: {3, 16, 126}} {
		s := newStorage(t)
		fill(t, s, keys)
		if got := shapeOf(t, s); [3]int{got.height, got.largestLeaf, got.largestInner} != want {
			t.Errorf("%d keys have %d levels, and nodes of %d and %d; want %v", keys, got.height, got.largestLeaf, got.largestInner, want)
		}
	}
}

func TestNewValueWritesOneRecordAndNoBlob(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	update(t, s, func(b *kv.Bucket) error { return putBlob(b, "a", "old", "blob") })
	tid := put(t, s, "a", "new")
	records := 0
	for transaction, err := range s.Iterate(t.Context(), tid, tid) {
		testutil.Must(t, err)
		for r, err := range transaction.Records {
			if records++; err != nil || r.OpenBlob != nil {
				t.Errorf("object %v has a blob, or %v", r.OID, err)
			}
		}
	}
	if got := contents(t, s)["a"]; records != 1 || got != (entry{"new", "blob"}) {
		t.Errorf("%d records have made the key %v", records, got)
	}
}

func TestStatAndHistoryDescribeOneKey(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	expect := func(b *kv.Bucket, key string, want storage.ObjectInfo, tids ...storage.TID) error {
		t.Helper()
		var history []storage.TID
		for info, err := range b.History(key) {
			testutil.Must(t, err)
			history = append(history, info.TID)
		}
		got, err := b.Stat(key)
		if got != want || !slices.Equal(history, tids) {
			t.Errorf("%q is %+v with the history %v, want %+v with %v", key, got, history, want, tids)
		}
		return err
	}
	revert := func(tid storage.TID) storage.TID {
		tid, err := storage.Revert(t.Context(), s, storage.Meta{}, tid)
		testutil.Must(t, err)
		return tid
	}
	other := put(t, s, "other", "")
	first := put(t, s, "a", "1")
	again := revert(revert(first))
	second := update(t, s, func(b *kv.Bucket) error { return putBlob(b, "a", "22", "333") })
	update(t, s, func(b *kv.Bucket) error {
		testutil.Must(t, expect(b, "a", storage.ObjectInfo{TID: second, Size: 2, BlobSize: 3}, second, again, first))
		testutil.Must(t, expect(b, "other", storage.ObjectInfo{TID: other, BlobSize: -1}, other))
		testutil.Must(t, errors.Join(b.Put("a", nil), b.Put("new", nil)))
		testutil.Must(t, expect(b, "a", storage.ObjectInfo{BlobSize: 3}, second, again, first))
		testutil.Must(t, expect(b, "new", storage.ObjectInfo{BlobSize: -1}))
		testutil.Must(t, b.Delete("a"))
		_, missing := b.Stat("a")
		for _, err := range b.History("a") {
			if errors.Is(err, storage.ErrNotFound) && errors.Is(missing, storage.ErrNotFound) {
				return nil
			}
		}
		return fmt.Errorf("the deleted key has a history, or Stat returns %v", missing)
	})
}

func TestPackWithGCFreesDeletedKeysAndKeepsOtherData(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a", "b")
	storagetest.Commit(t, m, map[storage.OID]string{1 << 20: "not a pickle"})
	update(t, m, func(b *kv.Bucket) error { return errors.Join(putBlob(b, "a", "secret", "blob"), b.Put("b", nil)) })
	tid := update(t, m, func(b *kv.Bucket) error { return b.Delete("a") })
	testutil.Must(t, m.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true}))
	log, err := storagetest.Log(t.Context(), m)
	testutil.Must(t, err)
	text := fmt.Sprint(log)
	if strings.Contains(text, "secret") || strings.Contains(text, "Blob") || !strings.Contains(text, "not a pickle") {
		t.Errorf("the log is %q", text)
	}
}

func TestConcurrentWritersLoseNoKey(t *testing.T) {
	t.Parallel()
	const writers, each = 16, 3
	m := storagetest.NewMirror(t, "a", "b")
	var all sync.WaitGroup
	for range writers {
		all.Go(func() {
			for range each {
				_, err := tryUpdate(t, m, func(b *kv.Bucket) error {
					kv.ShrinkNodes(b)
					keys, err := keysOf(b, "", "")
					return errors.Join(err, b.Put(numbered(len(keys)), nil))
				})
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	all.Wait()
	shapeOf(t, m)
	if got := len(contents(t, m)); got != writers*each {
		t.Errorf("there are %d keys, want %d", got, writers*each)
	}
}

func TestChangesOfGoWritersNeedNoScan(t *testing.T) {
	t.Parallel()
	s := storagetest.Faulty(newStorage(t))
	fill(t, s, 1500) // in 100 leaves
	tid := update(t, s, func(b *kv.Bucket) error {
		return errors.Join(b.Delete(numbered(7)), putBlob(b, numbered(700), "new", "blob"), b.Put("added", nil))
	})
	loads := func() int {
		return len(slices.DeleteFunc(s.Calls(), func(c storagetest.CallRecord) bool { return c.Call != storagetest.CallLoad }))
	}
	before := loads()
	if diff := cmp.Diff([]string{numbered(7), numbered(700), "added"}, changesOf(t, s, tid)); diff != "" {
		t.Error(diff)
	}
	if n := loads() - before; n == 0 || n > 50 {
		t.Errorf("three changes took %d loads", n)
	}
}

func TestChangesOmitOtherBuckets(t *testing.T) {
	t.Parallel()
	s := newStorage(t)
	put(t, s, "a", "1")
	for range 2 { // adds the key, and replaces it
		tid, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
			b, err := kv.Open(tx, "other")
			testutil.Must(t, err)
			return b.Put("a", nil)
		})
		testutil.Must(t, err)
		if got := changesOf(t, s, tid); got != nil {
			t.Errorf("the changes are %q", got)
		}
	}
}
