package kv_test

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// TestMain fails if a test leaves a goroutine behind.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }

const bucketName = "photos"

func newStorage(t testing.TB) storage.Storage {
	s := memstorage.New("kv")
	t.Cleanup(func() { testutil.Must(t, s.Close()) })
	return s
}

func inBucket(fn func(*kv.Bucket) error) func(*storage.Tx) error {
	return func(tx *storage.Tx) error {
		b, err := kv.Open(tx, bucketName)
		if err != nil {
			return err
		}
		return fn(b)
	}
}

func tryUpdate(t testing.TB, s storage.Storage, fn func(*kv.Bucket) error) (storage.TID, error) {
	return storage.Transact(t.Context(), s, storage.Meta{}, inBucket(fn))
}

func update(t testing.TB, s storage.Storage, fn func(*kv.Bucket) error) storage.TID {
	t.Helper()
	tid, err := tryUpdate(t, s, fn)
	testutil.Must(t, err)
	return tid
}

func view(t testing.TB, s storage.Storage, fn func(*kv.Bucket) error) {
	t.Helper()
	testutil.Must(t, storage.View(t.Context(), s, inBucket(fn)))
}

func put(t testing.TB, s storage.Storage, key, value string) storage.TID {
	t.Helper()
	return update(t, s, func(b *kv.Bucket) error { return b.Put(key, []byte(value)) })
}

func putBlob(b *kv.Bucket, key, value, blob string) error {
	return b.PutBlob(key, []byte(value), strings.NewReader(blob), int64(len(blob)))
}

func numbered(i int) string { return fmt.Sprintf("%05d", i) }

func fill(t testing.TB, s storage.Storage, keys int) {
	update(t, s, func(b *kv.Bucket) (err error) {
		for i := range keys {
			err = errors.Join(err, b.Put(numbered(i), nil))
		}
		return err
	})
}

// entry is what a key holds. An empty Blob means none.
type entry struct{ Value, Blob string }

func readBlob(b *kv.Bucket, key string) (string, error) {
	blob, err := b.OpenBlob(key)
	if errors.Is(err, storage.ErrNotFound) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	defer blob.Close()
	data, err := io.ReadAll(blob)
	return string(data), err
}

func readAll(b *kv.Bucket) (map[string]entry, error) {
	all := make(map[string]entry)
	for item, err := range b.Range("", "") {
		if err != nil {
			return nil, err
		}
		blob, err := readBlob(b, item.Key)
		if err != nil {
			return nil, err
		}
		all[item.Key] = entry{string(item.Value), blob}
	}
	return all, nil
}

func contents(t testing.TB, s storage.Storage) (all map[string]entry) {
	t.Helper()
	view(t, s, func(b *kv.Bucket) (err error) {
		all, err = readAll(b)
		return err
	})
	return all
}

func keysOf(b *kv.Bucket, from, to string) (keys []string, _ error) {
	for key, err := range b.Keys(from, to) {
		if err != nil {
			return nil, err
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// changesOf returns the changes of one transaction.
func changesOf(t testing.TB, s storage.Storage, tid storage.TID) []string {
	t.Helper()
	for transaction, err := range s.Iterate(t.Context(), tid, tid) {
		testutil.Must(t, err)
		keys, err := kv.Changes(t.Context(), s, bucketName, transaction)
		testutil.Must(t, err)
		return keys
	}
	t.Fatalf("there is no transaction %v", tid)
	return nil
}

// shape describes a tree, as package zodb decodes it.
type shape struct {
	height, largestLeaf, largestInner int
	leaves, next                      []storage.OID
}

// shapeOf also checks the links that only Python follows.
func shapeOf(t testing.TB, s storage.Storage) (sh shape) {
	t.Helper()
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
		root, err := zodb.Get(tx, 0)
		testutil.Must(t, err)
		tree, _ := root.Attr("data").(*zodb.Dict).Get(bucketName)
		sh.visit(t, tx, tree.(zodb.Ref), 1)
		return nil
	}))
	if len(sh.leaves) > 0 && fmt.Sprint(sh.next) != fmt.Sprint(append(sh.leaves[1:], 0)) {
		t.Fatalf("the leaves %v link to %v", sh.leaves, sh.next)
	}
	return sh
}

func (sh *shape) visit(t testing.TB, tx *storage.Tx, ref zodb.Ref, level int) {
	o, err := zodb.Load(tx, ref)
	testutil.Must(t, err)
	if o.Class != ref.Class {
		t.Fatalf("the reference %v leads to a %v", ref, o.Class)
	}
	sh.height = max(sh.height, level)
	state, _ := o.State.(zodb.Tuple)
	var link zodb.Ref
	if len(state) == 2 {
		link = state[1].(zodb.Ref)
	}
	if pairs, isLeaf := o.Entries(); isLeaf {
		sh.largestLeaf = max(sh.largestLeaf, len(pairs))
		sh.leaves, sh.next = append(sh.leaves, ref.OID), append(sh.next, link.OID)
		return
	}
	items, first := state[0].(zodb.Tuple), len(sh.leaves)
	sh.largestInner = max(sh.largestInner, (len(items)+1)/2)
	for i := 0; i < len(items); i += 2 {
		sh.visit(t, tx, items[i].(zodb.Ref), level+1)
	}
	if link.OID != sh.leaves[first] {
		t.Fatalf("the first leaf of %v is %v, not %v", ref.OID, sh.leaves[first], link.OID)
	}
}
