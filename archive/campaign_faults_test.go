package archive_test

// The store and the source of the damage campaign, and the faults that they can have.

import (
	"bytes"
	"context"
	"io"
	"io/fs"
	"iter"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing/iotest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// objectKind classifies an object by its key, as docs/develop/archive-format.md does.
func objectKind(key string) string {
	key = originalOf(key)
	switch dir, _, _ := strings.Cut(key, "/"); {
	case key == "archive.json":
		return "header"
	case dir == "runs":
		return "run"
	case dir == "log":
		return "segment"
	case dir == "blobs":
		return "blob"
	case dir == "base" && strings.HasSuffix(key, ".tar.zst"):
		return "part"
	case dir == "base" && path.Base(key) == "manifest.json":
		return "manifest"
	}
	return "other"
}

// originalOf returns the key of the document of which key is a copy, or else key.
func originalOf(key string) string {
	switch dir, _, _ := strings.Cut(key, "/"); {
	case !strings.HasSuffix(key, ".copy"):
		return key
	case dir == "header":
		return "archive.json"
	case dir == "runs":
		return key[:strings.LastIndexByte(key, '-')] + ".json"
	}
	return path.Dir(key) + "/manifest.json"
}

// hashOfKey returns the hash in a blob's key.
func hashOfKey(key string) string {
	hash, _, _ := strings.Cut(path.Base(key), ".")
	return hash
}

// harm is a kind of damage. The empty string is none.
type harm string

const (
	harmDeleted   harm = "deleted"
	harmTruncated harm = "truncated"
	harmFlipped   harm = "with a flipped bit"
	harmZeroed    harm = "partly zeroed"
)

// spoil returns a random kind of damage, and what it leaves of data: nil if it is deleted.
func spoil(r *rand.Rand, data []byte) (harm, []byte) {
	data, at := bytes.Clone(data), int(r.Float64()*float64(len(data)))
	switch n := r.IntN(8); {
	case n < 3:
		return harmDeleted, nil
	case n < 5:
		return harmTruncated, data[:at]
	case n < 7:
		data[at] ^= 1 << r.IntN(8)
		return harmFlipped, data
	}
	first := data[at]
	if clear(data[at:min(len(data), at+512)]); first == 0 {
		data[at] = 1
	}
	return harmZeroed, data
}

// injury is the damage of an object. It ends when the key is stored again.
type injury struct {
	key  string
	how  harm
	blob *journalBlob // the contents, if the object is a blob
}

// storeState is the contents of a store at one time.
type storeState struct {
	at        time.Time
	objects   map[string]memObject
	injuries  map[string]injury
	documents map[string][]byte // every run and manifest that was ever stored, undamaged
}

func (s storeState) intact(key string) bool {
	_, present := s.objects[key]
	return present && s.injuries[key].how == ""
}

// otherCopyOf returns the key of the other copy of a document, if that is present or damaged.
func (s storeState) otherCopyOf(key string) string {
	if original := originalOf(key); original != key {
		return original
	}
	for _, keys := range []iter.Seq[string]{maps.Keys(s.objects), maps.Keys(s.injuries)} {
		for other := range keys {
			if other != key && originalOf(other) == key {
				return other
			}
		}
	}
	return ""
}

func (s storeState) clone() storeState {
	return storeState{time.Now(), maps.Clone(s.objects), maps.Clone(s.injuries), maps.Clone(s.documents)}
}

// faultyStore is a store with a capacity and outages, which records what is uploaded.
type faultyStore struct {
	mu sync.Mutex // guards the fields below
	storeState
	readOnly  bool
	capacity  int64 // in bytes; 0 is unlimited
	downUntil time.Time
	failRead  int // the read that fails, counted from 1

	partsToOutage  int // an outage starts when so many more parts are stored
	writesToOutage int // or with this write, which takes effect and fails
	outage         time.Duration
	tripped        chan struct{} // is closed then, unless it is nil

	parts      []string        // the keys of all uploaded parts
	archived   map[string]bool // the hashes of blobs that need no further upload
	repeated   [][]byte        // uploads of such blobs, while the store had an intact copy
	baseStarts []storeState    // the contents before the first part of each base
}

func newFaultyStore(s storeState) *faultyStore {
	return &faultyStore{storeState: s.clone(), archived: make(map[string]bool)}
}

func (s *faultyStore) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *faultyStore) state() (state storeState) {
	s.with(func() { state = s.clone() })
	return state
}

func (s *faultyStore) downFor(d time.Duration) { s.with(func() { s.downUntil = time.Now().Add(d) }) }

// injure damages an object, and keeps its modification time.
func (s *faultyStore) injure(in injury, data []byte) {
	s.with(func() {
		s.injuries[in.key] = in
		if s.objects[in.key] = (memObject{data, s.objects[in.key].at}); data == nil {
			delete(s.objects, in.key)
		}
	})
}

// noteArchivedBlobs makes another upload of any stored blob count as repeated.
func (s *faultyStore) noteArchivedBlobs() {
	s.with(func() {
		for key := range s.objects {
			if objectKind(key) == "blob" {
				s.archived[hashOfKey(key)] = true
			}
		}
	})
}

func (s *faultyStore) usedLocked() (n int64) {
	for _, o := range s.objects {
		n += int64(len(o.data))
	}
	return n
}

func (s *faultyStore) enterLocked(ctx context.Context, write bool) error {
	switch {
	case time.Now().Before(s.downUntil):
		return errStore
	case write && s.readOnly:
		return fs.ErrPermission
	}
	return ctx.Err()
}

func (s *faultyStore) Name() string { return "faulty" }

func (s *faultyStore) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	data := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	if n, err := data.ReadFrom(body); err != nil {
		return err
	} else if n != size {
		return io.ErrUnexpectedEOF
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.enterLocked(ctx, true); err != nil {
		return err
	}
	if s.capacity > 0 && s.usedLocked()+max(size, 1) > s.capacity { // an empty file needs space too
		return &fs.PathError{Op: "write", Path: key, Err: syscall.ENOSPC}
	}
	if _, exists := s.objects[key]; exists {
		return fs.ErrExist
	}
	s.recordLocked(key, data.Bytes())
	s.objects[key] = memObject{data.Bytes(), time.Now()}
	delete(s.injuries, key)
	return s.acknowledgeLocked()
}

func (s *faultyStore) acknowledgeLocked() error {
	if s.writesToOutage--; s.writesToOutage != 0 {
		return nil
	}
	s.downUntil = time.Now().Add(s.outage)
	return errStore
}

func (s *faultyStore) recordLocked(key string, data []byte) {
	switch objectKind(key) {
	case "run", "manifest":
		if key = originalOf(key); s.documents[key] == nil {
			s.documents[key] = data
		}
	case "part":
		if !slices.ContainsFunc(s.parts, func(other string) bool { return path.Dir(other) == path.Dir(key) }) {
			s.baseStarts = append(s.baseStarts, s.clone())
		}
		s.parts = append(s.parts, key)
		if s.partsToOutage--; s.partsToOutage == 0 {
			if s.downUntil = time.Now().Add(s.outage); s.tripped != nil {
				close(s.tripped)
				s.tripped = nil
			}
		}
	case "blob":
		for other := range s.objects {
			if hash := hashOfKey(key); s.archived[hash] && hashOfKey(other) == hash && s.intact(other) {
				s.repeated = append(s.repeated, data)
				break
			}
		}
	}
}

func (s *faultyStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.enterLocked(ctx, false); err != nil {
		return nil, err
	}
	o, ok := s.objects[key]
	if !ok {
		return nil, fs.ErrNotExist
	}
	if s.failRead--; s.failRead == 0 {
		return io.NopCloser(io.MultiReader(bytes.NewReader(o.data[:len(o.data)/2]), iotest.ErrReader(errStore))), nil
	}
	return io.NopCloser(bytes.NewReader(o.data)), nil
}

func (s *faultyStore) List(ctx context.Context, prefix string) iter.Seq2[archive.Object, error] {
	return func(yield func(archive.Object, error) bool) {
		var found []archive.Object
		var err error
		s.with(func() {
			err = s.enterLocked(ctx, false)
			for key, o := range s.objects {
				if strings.HasPrefix(key, prefix) {
					found = append(found, archive.Object{Key: key, Size: int64(len(o.data)), Modified: o.at})
				}
			}
		})
		if err != nil {
			yield(archive.Object{}, err)
			return
		}
		for _, o := range found {
			if !yield(o, nil) {
				return
			}
		}
	}
}

func (s *faultyStore) Delete(ctx context.Context, key string) (err error) {
	s.with(func() {
		if err = s.enterLocked(ctx, true); err == nil {
			delete(s.objects, key)
			err = s.acknowledgeLocked()
		}
	})
	return err
}

// faultySource is a database whose blobs can be lost or rot. It stands for a mirror that has lost a
// blob on all backends, or reads it from a backend on which it has rotted.
type faultySource struct {
	*memstorage.Storage
	committed chan struct{} // one slot

	mu       sync.Mutex             // guards the fields below
	spoiled  map[storage.TID][]byte // replaces the blobs of a transaction; nil if they are lost
	lastPoll time.Time
	polls    int // consecutive ones, a second apart
}

func (s *faultySource) with(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// LastTID makes an idle archiver wait for the next commit. Simulating its poll in every second of
// several months would take most of the campaign's time.
func (s *faultySource) LastTID(ctx context.Context) (storage.TID, error) {
	var idle bool
	s.with(func() {
		if s.polls++; time.Since(s.lastPoll) != time.Second {
			s.polls = 0
		}
		s.lastPoll, idle = time.Now(), s.polls > 30
	})
	if idle {
		select {
		case <-s.committed:
			s.with(func() { s.polls = 0 })
		case <-ctx.Done():
		case <-time.After(day):
		}
	}
	return s.Storage.LastTID(ctx)
}

func (s *faultySource) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	blob, err := s.Storage.OpenBlob(ctx, oid, tid)
	var data []byte
	var spoiled bool
	s.with(func() { data, spoiled = s.spoiled[tid] })
	switch {
	case err != nil || !spoiled:
		return blob, err
	case data == nil:
		return nil, &storage.NotFoundError{OID: oid, Serial: tid}
	}
	return io.NopCloser(bytes.NewReader(data)), nil
}

func (s *faultySource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn = &storage.Transaction{Meta: txn.Meta, Size: txn.Size, Records: s.withFaults(txn.Records)}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (s *faultySource) withFaults(records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for r, err := range records {
			if r.OpenBlob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return s.OpenBlob(ctx, r.OID, r.TID) }
			}
			if !yield(r, err) {
				return
			}
		}
	}
}
