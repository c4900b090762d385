//go:build interop && compare

package interop_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/kv"
	"github.com/zeoraid/raidstorage/storage"
)

// These are the same in testdata/features_keys.py.
const (
	keyValueBytes = 200
	keysPerCommit = 1000
	keysBucket    = "keys"
)

func keyName(i int) string { return fmt.Sprintf("key/%012d", i) }

// keyFeatures compare package kv on a mirror of two files with bbolt, and with Python's ZODB, each on one file.
func keyFeatures() (features []feature) {
	databases := []sized{{shape{"keys", func(n int) layout { return layout{Objects: n} }}, 100000}}
	for _, f := range []struct {
		name, python string
		work         keyWork
	}{
		{"`Get` in its own view", "get", getKeys},
		{"`Keys`", "keys", scanKeys(false)},
		{"`Range`", "items", scanKeys(true)},
		{"Bulk load", "load", loadKeys},
		{"One `Put` in each commit", "", putKeys},
	} {
		ours := func(r *trial) time.Duration { return f.work(r, newKVStore(r)) }
		bolt := func(r *trial) time.Duration { return f.work(r, newBoltStore(r)) }
		features = append(features, feature{f.name, ours, peer{"bbolt", bolt}, databases})
		if f.python != "" {
			features = append(features, feature{f.name, ours, peer{"`OOBTree`", keysInPython(f.python)}, databases})
		}
	}
	return features
}

// keyStore is one side of a comparison. Each call is one transaction, and copies what it returns.
type keyStore interface {
	put(keys []string, value []byte) error
	get(key string) ([]byte, error)
	scan(values bool, visit func(key string, value []byte)) error
}

// A keyWork is like an action for an empty store.
type keyWork func(*trial, keyStore) time.Duration

func keyNames(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = keyName(i)
	}
	return keys
}

func loadKeys(r *trial, s keyStore) time.Duration {
	keys, value := keyNames(r.db.n), make([]byte, keyValueBytes)
	return r.timed(func() (err error) {
		for batch := range slices.Chunk(keys, keysPerCommit) {
			err = errors.Join(err, s.put(batch, value))
		}
		return err
	})
}

func shuffledKeys(n int) []string {
	keys := keyNames(n)
	rand.New(rand.NewPCG(1, 2)).Shuffle(n, func(i, j int) { keys[i], keys[j] = keys[j], keys[i] })
	return keys
}

// timedAgain times the third run of work. In the second, a mirror still reads many records from its files.
func timedAgain(r *trial, work func() error) time.Duration {
	testutil.Must(r.t, errors.Join(work(), work()))
	return r.timed(work)
}

func getKeys(r *trial, s keyStore) time.Duration {
	loadKeys(r, s)
	keys := shuffledKeys(r.db.n)
	return timedAgain(r, func() error {
		for _, key := range keys {
			if value, err := s.get(key); len(value) != keyValueBytes {
				return fmt.Errorf("%s has %d bytes: %w", key, len(value), err)
			}
		}
		return nil
	})
}

func scanKeys(values bool) keyWork {
	return func(r *trial, s keyStore) time.Duration {
		loadKeys(r, s)
		return timedAgain(r, func() error {
			found := 0
			err := s.scan(values, func(string, []byte) { found++ })
			if found != r.db.n {
				return fmt.Errorf("the scan has %d keys: %w", found, err)
			}
			return err
		})
	}
}

// putKeys adds a hundredth to the keys, at random places.
func putKeys(r *trial, s keyStore) time.Duration {
	loadKeys(r, s)
	keys, value := shuffledKeys(r.db.n)[:r.db.n/100], make([]byte, keyValueBytes)
	return r.timed(func() (err error) {
		for _, key := range keys {
			err = errors.Join(err, s.put([]string{key + "+"}, value))
		}
		return err
	})
}

func keysInPython(work string) action {
	return func(r *trial) time.Duration {
		printed := must(r.t, ".", testutil.Python(r.t), "testdata/features_keys.py", work, strconv.Itoa(r.db.n), r.t.TempDir())
		seconds, err := strconv.ParseFloat(strings.TrimSpace(printed), 64)
		testutil.Must(r.t, err)
		return time.Duration(seconds * float64(time.Second))
	}
}

type kvStore struct {
	r      *trial
	mirror storage.Storage
}

func newKVStore(r *trial) kvStore {
	r.empty = true
	return kvStore{r, r.openMirror(nil)}
}

func inKeysBucket(fn func(*kv.Bucket) error) func(*storage.Tx) error {
	return func(tx *storage.Tx) error {
		b, err := kv.Open(tx, keysBucket)
		if err != nil {
			return err
		}
		return fn(b)
	}
}

func (s kvStore) put(keys []string, value []byte) error {
	_, err := storage.Transact(s.r.ctx, s.mirror, storage.Meta{}, inKeysBucket(func(b *kv.Bucket) error {
		for _, key := range keys {
			if err := b.Put(key, value); err != nil {
				return err
			}
		}
		return nil
	}))
	return err
}

func (s kvStore) get(key string) (value []byte, err error) {
	err = storage.View(s.r.ctx, s.mirror, inKeysBucket(func(b *kv.Bucket) (err error) {
		value, err = b.Get(key)
		return err
	}))
	return value, err
}

func (s kvStore) scan(values bool, visit func(string, []byte)) error {
	return storage.View(s.r.ctx, s.mirror, inKeysBucket(func(b *kv.Bucket) error {
		if values {
			for item, err := range b.Range("", "") {
				if err != nil {
					return err
				}
				visit(item.Key, item.Value)
			}
			return nil
		}
		for key, err := range b.Keys("", "") {
			if err != nil {
				return err
			}
			visit(key, nil)
		}
		return nil
	}))
}

type boltStore struct{ db *bbolt.DB }

func newBoltStore(r *trial) boltStore {
	db, err := bbolt.Open(r.t.TempDir()+"/bolt.db", 0o600, nil)
	testutil.Must(r.t, err)
	r.t.Cleanup(func() { testutil.Must(r.t, db.Close()) })
	return boltStore{db}
}

func (s boltStore) put(keys []string, value []byte) error {
	return s.db.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte(keysBucket))
		for i := 0; i < len(keys) && err == nil; i++ {
			err = b.Put([]byte(keys[i]), value)
		}
		return err
	})
}

func (s boltStore) get(key string) (value []byte, err error) {
	err = s.db.View(func(tx *bbolt.Tx) error {
		value = bytes.Clone(tx.Bucket([]byte(keysBucket)).Get([]byte(key)))
		return nil
	})
	return value, err
}

func (s boltStore) scan(values bool, visit func(string, []byte)) error {
	return s.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(keysBucket)).ForEach(func(key, value []byte) error {
			if values {
				visit(string(key), bytes.Clone(value))
			} else {
				visit(string(key), nil)
			}
			return nil
		})
	})
}

// TestSpeedOfContendedKeys logs how often the transactions of 16 writers run again, while each adds one key.
func TestSpeedOfContendedKeys(t *testing.T) {
	const keys, writers, each = 100000, 16, 50
	r := &trial{t: t, ctx: t.Context(), db: sized{n: keys}}
	s := newKVStore(r)
	loadKeys(r, s)
	random := shuffledKeys(keys)
	for order, keyOf := range map[string]func(int) string{
		"random":    func(i int) string { return random[i] + "+" },
		"ascending": func(i int) string { return keyName(keys + i) },
	} {
		retries := make([]int, writers*each)
		var all sync.WaitGroup
		for writer := range writers {
			all.Go(func() {
				for i := writer; i < len(retries); i += writers {
					retries[i] = -1
					_, err := storage.Transact(r.ctx, s.mirror, storage.Meta{}, inKeysBucket(func(b *kv.Bucket) error {
						retries[i]++
						return b.Put(keyOf(i), make([]byte, keyValueBytes))
					}))
					if err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		total := 0
		for _, n := range retries {
			total += n
		}
		t.Logf("%s keys: %.2f retries for each commit, and at most %d", order, float64(total)/float64(len(retries)), slices.Max(retries))
	}
}
