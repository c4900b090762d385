package kv

import (
	"bytes"
	"fmt"
	"iter"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxKey   = 32 << 10 // as in bbolt
	maxValue = 64 << 20 // half of what zodb.Load reads, which leaves space for Python's additions
)

// Bucket is an ordered map within one transaction. It is valid as long as that transaction, and is not safe for
// concurrent use.
type Bucket struct {
	s    *session
	name string
	root storage.OID // of the tree; 0 while there is none
}

// Open returns the bucket with the given name. A missing bucket is empty, and its first key creates it. All
// handles that a transaction opens see each other's changes.
//
// Open fails if object 0 is not ZODB's root, or if the name holds anything other than an OOBTree.
func Open(tx *storage.Tx, name string) (*Bucket, error) {
	s, _ := sessionOf(tx, false) // exists returns the error
	b := &Bucket{s: s, name: name}
	if _, err := b.exists(); err != nil {
		return nil, fmt.Errorf("open bucket %.200q: %w", name, err)
	}
	return b, nil
}

// Get returns a copy of the value of key. The result is nil only with an error.
func (b *Bucket) Get(key string) ([]byte, error) {
	m, err := b.mapping(key)
	return bytes.Clone(m.value), b.failed("get", key, err)
}

// Put sets the value of key to a copy of value. A key that has a blob keeps it. An invalid key or an oversized value
// causes a [*storage.InvalidError].
func (b *Bucket) Put(key string, value []byte) error {
	err := b.checkPut(key, value)
	if err == nil {
		err = b.put(key, value, 0)
	}
	return b.s.fail(b.failed("put", key, err))
}

func (b *Bucket) checkPut(key string, value []byte) error {
	if err := b.s.check(true); err != nil {
		return err
	}
	if len(value) > maxValue {
		return &storage.InvalidError{Op: "check value", Reason: fmt.Sprintf("it has more than %d MiB; use a blob", maxValue>>20)}
	}
	return checkName("key", key)
}

func checkName(what, name string) error {
	if name == "" || len(name) > maxKey || !utf8.ValidString(name) {
		return &storage.InvalidError{Op: "check " + what, Reason: fmt.Sprintf("it must be 1 to %d bytes of UTF-8", maxKey)}
	}
	return nil
}

// put sets the value of key, and also its blob unless that is 0.
func (b *Bucket) put(key string, value []byte, blob storage.OID) error {
	if err := b.create(); err != nil {
		return err
	}
	path, found, err := b.s.descend(b.root, key)
	if err != nil {
		return err
	}
	if found {
		return b.s.replaceMapping(path[len(path)-1].entry().OID, value, blob, owner{b.name, key})
	}
	oid, err := b.s.createMapping(value, blob)
	if err != nil {
		return err
	}
	return b.s.insert(path, btrees.Entry{Key: key, OID: oid, Hint: btrees.MappingHint})
}

// Delete removes key with its value and its blob. It does nothing if the key does not exist.
func (b *Bucket) Delete(key string) error {
	return b.s.fail(b.failed("delete", key, b.delete(key)))
}

// delete leaves the key's objects to a pack, because Python may refer to them elsewhere.
func (b *Bucket) delete(key string) error {
	if err := b.s.check(true); err != nil {
		return err
	}
	if exists, err := b.exists(); !exists {
		return err
	}
	path, found, err := b.s.descend(b.root, key)
	if !found {
		return err
	}
	return b.s.remove(path)
}

// Keys returns the keys from from up to, but excluding, to, in ascending order. An empty to means no limit, and
// Keys(prefix, prefix+"\xff") selects a prefix. An error ends the sequence.
//
// The loop may change the bucket. It then continues with the next key of the changed bucket.
func (b *Bucket) Keys(from, to string) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		if err := b.walk(from, to, func(e btrees.Entry) bool { return yield(e.Key, nil) }); err != nil {
			yield("", b.failed("list from", from, err))
		}
	}
}

// Item is a key with a copy of its value.
type Item struct {
	Key   string
	Value []byte
}

// Range is like [Bucket.Keys], but also reads the values.
func (b *Bucket) Range(from, to string) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		err := b.walk(from, to, func(e btrees.Entry) bool {
			m, err := b.s.loadMapping(e.OID)
			return yield(Item{e.Key, bytes.Clone(m.value)}, b.failed("get", e.Key, err)) && err == nil
		})
		if err != nil {
			yield(Item{}, b.failed("list from", from, err))
		}
	}
}

func (b *Bucket) walk(from, to string, visit func(btrees.Entry) bool) error {
	if exists, err := b.exists(); !exists {
		return err
	}
	return b.s.walk(b.root, from, to, visit)
}

// find returns the oid of the mapping of key, or 0 if the key does not exist.
func (b *Bucket) find(key string) (storage.OID, error) {
	if exists, err := b.exists(); !exists {
		return 0, err
	}
	return b.s.find(b.root, key)
}

// mapping loads the mapping of a key that must exist.
func (b *Bucket) mapping(key string) (mapping, error) {
	oid, err := b.find(key)
	if err != nil {
		return mapping{}, err
	}
	if oid == 0 {
		return mapping{}, &missingError{"no such key", storage.NotFoundError{OID: b.root}}
	}
	return b.s.loadMapping(oid)
}

// failed adds the operation to an error, and returns nil for nil.
func (b *Bucket) failed(op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("bucket %.200q: %s %.200q: %w", b.name, op, key, err)
}

// missingError reports a missing key or blob. Its cause names the object that lacks it.
type missingError struct {
	message string
	cause   storage.NotFoundError
}

func (e *missingError) Error() string { return e.message }
func (e *missingError) Unwrap() error { return &e.cause }
