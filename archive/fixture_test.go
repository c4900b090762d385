package archive_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const day = 24 * time.Hour

var errStore = errors.New("store is down")

// memStore is a store whose timestamps follow simulated time.
type memStore struct {
	mu      sync.Mutex
	objects map[string]memObject
	hook    func(op, key string) error // called before each operation, and with "stored" after a put
	behind  time.Duration              // how far its clock is behind
	calls   []string
}

type memObject struct {
	data []byte
	at   time.Time
}

func (s *memStore) Name() string { return "mem" }

func (s *memStore) setHook(hook func(op, key string) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook, s.calls = hook, nil
}

func (s *memStore) enter(ctx context.Context, op, key string) error {
	s.mu.Lock()
	hook := s.hook
	s.calls = append(s.calls, op+" "+key)
	s.mu.Unlock()
	if hook != nil {
		if err := hook(op, key); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (s *memStore) called(prefix string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.calls), func(c string) bool { return !strings.HasPrefix(c, prefix) })
}

func (s *memStore) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	if err := s.enter(ctx, "put", key); err != nil {
		return err
	}
	data, err := io.ReadAll(body)
	if err == nil && int64(len(data)) != size {
		err = errors.New("the body does not have the announced size")
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	_, exists := s.objects[key]
	if !exists {
		s.objects[key] = memObject{data, time.Now().Add(-s.behind)}
	}
	s.mu.Unlock()
	if exists {
		return fs.ErrExist
	}
	return s.enter(ctx, "stored", key)
}

func (s *memStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := s.enter(ctx, "get", key); err != nil {
		return nil, err
	}
	o, ok := s.snapshot()[key]
	if !ok {
		return nil, fs.ErrNotExist
	}
	return io.NopCloser(bytes.NewReader(o.data)), nil
}

func (s *memStore) List(ctx context.Context, prefix string) iter.Seq2[archive.Object, error] {
	return func(yield func(archive.Object, error) bool) {
		if err := s.enter(ctx, "list", prefix); err != nil {
			yield(archive.Object{}, err)
			return
		}
		for key, o := range s.snapshot() {
			if strings.HasPrefix(key, prefix) && !yield(archive.Object{Key: key, Size: int64(len(o.data)), Modified: o.at}, nil) {
				return
			}
		}
	}
}

func (s *memStore) Delete(ctx context.Context, key string) error {
	err := s.enter(ctx, "delete", key)
	if err == nil {
		s.set(key, nil)
	}
	return err
}

func (s *memStore) snapshot() map[string]memObject {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.objects)
}

// set replaces an object, or removes it if data is nil.
func (s *memStore) set(key string, data []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.objects[key] = (memObject{data, s.objects[key].at}); data == nil {
		delete(s.objects, key)
	}
}

func (s *memStore) corrupt(key string) {
	data := slices.Clone(s.snapshot()[key].data)
	data[len(data)-1] ^= 1
	s.set(key, data)
}

// keys returns the sorted keys that contain part.
func (s *memStore) keys(part string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(s.snapshot())), func(key string) bool { return !strings.Contains(key, part) })
}

// site is a database and its archive, in simulated time.
type site struct {
	*testing.T
	store *memStore
	cfg   archive.Config
	db    storage.Storage
	mode  heal.Mode // in which archivers read
}

func withSite(t *testing.T, test func(*site)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(newSite(t, archive.Options{})) })
}

func newSite(t *testing.T, opts archive.Options) *site {
	opts.TempDir = t.TempDir()
	s := &site{T: t, store: &memStore{objects: make(map[string]memObject)}, db: newDB(t),
		cfg: archive.Config{Options: opts, Interval: time.Minute, Retention: 2 * day}}
	_, err := archive.Init(t.Context(), s.store, opts)
	s.ok(err)
	return s
}

func newDB(t *testing.T) storage.Storage {
	db := memstorage.New("db")
	t.Cleanup(func() { db.Close() })
	return db
}

func (s *site) ok(err error) {
	s.Helper()
	testutil.Must(s, err)
}

func (s *site) fails(err, kind error, text string) {
	s.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		s.Fatalf("error = %v, want %q with the text %q", err, kind, text)
	}
}

// pass lets simulated time pass.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// commit changes the root object of db, and stores object 1 with a blob if one is given.
func (s *site) commit(db storage.Storage, text string, blob ...string) storage.TID {
	s.Helper()
	pass(time.Second)
	ctx := s.Context()
	serial := func(oid storage.OID) storage.TID {
		rev, _ := db.LoadBefore(ctx, oid, storage.MaxTID)
		return rev.Serial
	}
	meta := storage.Meta{User: []byte("caf\xe9"), Description: []byte(text + "\n<é>")}
	return storagetest.Transact(s, db, meta, func(txn storage.Txn) error {
		for _, b := range blob {
			if err := storage.StoreBlob(ctx, txn, 1, serial(1), []byte(storagetest.Pickled("blob")), strings.NewReader(b)); err != nil {
				return err
			}
		}
		var refs []storage.OID
		if len(blob) > 0 || serial(1) != 0 {
			refs = append(refs, 1)
		}
		return txn.Store(ctx, 0, serial(0), []byte(storagetest.Pickled(text, refs...)))
	})
}

func (s *site) pack(db storage.Storage, through storage.TID) {
	s.Helper()
	s.ok(db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: through, GC: true}))
}

func (s *site) archiver() *archive.Archiver {
	ar, err := archive.NewArchiver(s.store, s.cfg)
	s.ok(err)
	return ar
}

// sync archives db in a new run.
func (s *site) sync(db storage.Storage, id string) error {
	return s.archiver().Sync(heal.WithMode(s.Context(), s.mode), archive.Source{Storage: db, ID: id})
}

// start runs an archiver until stop is called or the test ends.
func (s *site) start(source archive.Source) (ar *archive.Archiver, stop func() error) {
	ar = s.archiver()
	ctx, cancel := context.WithCancel(heal.WithMode(s.Context(), s.mode))
	done := make(chan error)
	go func() { done <- ar.Run(ctx, source) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	s.Cleanup(func() { stop() })
	synctest.Wait()
	return ar, stop
}

func (s *site) run() (*archive.Archiver, func() error) {
	return s.start(archive.Source{Storage: s.db, ID: "site"})
}

func (s *site) open() *archive.Archive {
	s.Helper()
	a, err := archive.Open(s.Context(), s.store, s.cfg.Options)
	s.ok(err)
	return a
}

func (s *site) timelines() []archive.Timeline {
	s.Helper()
	all, err := s.open().Timelines(s.Context())
	s.ok(err)
	return all
}

func (s *site) copyOf(log iter.Seq2[*storage.Transaction, error]) (storage.Storage, error) {
	db := newDB(s.T)
	w := logcopy.NewWriter(db, false)
	var last storage.TID
	for txn, err := range log {
		if err == nil {
			_, err = w.Append(s.Context(), txn, last)
		}
		if err != nil {
			return nil, err
		}
		last = txn.TID
	}
	return db, nil
}

// clone returns a copy of the database up to a transaction.
func (s *site) clone(through storage.TID) storage.Storage {
	s.Helper()
	db, err := s.copyOf(s.db.Iterate(s.Context(), 0, through))
	s.ok(err)
	return db
}

func (s *site) restore(target archive.Target) (storage.Storage, error) {
	p, err := s.open().Resolve(s.Context(), target)
	if err == nil {
		_, err = p.Check(s.Context())
	}
	if err != nil {
		return nil, err
	}
	return s.copyOf(p.Iterate(s.Context(), 0, storage.MaxTID))
}

// restores checks that target yields exactly the log of want.
func (s *site) restores(target archive.Target, want storage.Storage) {
	s.Helper()
	got, err := s.restore(target)
	s.ok(err)
	gotLog, err := storagetest.Log(s.Context(), got)
	s.ok(err)
	wantLog, err := storagetest.Log(s.Context(), want)
	s.ok(err)
	if diff := cmp.Diff(gotLog, wantLog); diff != "" {
		s.Fatalf("restore of %+v differs (-got +want):\n%s", target, diff)
	}
}

func (s *site) alerts(ar *archive.Archiver, want ...string) {
	s.Helper()
	var got []string
	for _, a := range ar.Status().Alerts {
		got = append(got, a.Kind)
	}
	if !slices.Equal(got, want) {
		s.Fatalf("alerts = %v, want %v; status: %+v", got, want, ar.Status())
	}
}

func (s *site) count(what string, got, want int) {
	s.Helper()
	if got != want {
		s.Fatalf("%d %s, want %d; objects: %v", got, what, want, s.store.keys(""))
	}
}
