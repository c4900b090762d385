package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"iter"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// disks is a set of file storages with blobs, with helpers that corrupt their files. Their reads are
// not checked, like those of data without sums.
type disks struct {
	t    *testing.T
	cfg  raidstorage.Config
	reg  raidstorage.MemoryRegister
	dirs []string
	// With durability Sync, transactions have checksums.
	durability filestorage.Durability
	// wrapped hides the inventories of the files, so that a verification loads each object again.
	wrapped bool

	mu         sync.Mutex // guards the maps
	blobErrors map[string]func(context.Context) error
	open       map[string]*filestorage.Storage // the storages that are currently open
	seen       map[string]*storagetest.FaultyStorage
	m          *raidstorage.Mirror
	tids       []raidstorage.TID // the transactions that fill committed
	good       []map[string][]byte
}

func newDisks(t *testing.T, n int) *disks {
	d := &disks{t: t, durability: filestorage.NoSync, open: map[string]*filestorage.Storage{}, seen: map[string]*storagetest.FaultyStorage{}, blobErrors: map[string]func(context.Context) error{}}
	d.cfg = raidstorage.Config{Membership: &d.reg, AutoRecover: raidstorage.AutoRecoverOff, RetryMin: time.Millisecond, RetryMax: time.Millisecond}
	for i := range n {
		d.dirs = append(d.dirs, t.TempDir())
		d.cfg.Backends = append(d.cfg.Backends, raidstorage.Backend{Name: mirrorfixture.Name(i), Open: func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := filestorage.Open(openargs.WithPeers(ctx, nil), d.file(i), filestorage.Options{BlobDir: filepath.Join(d.dirs[i], "blobs"), Durability: d.durability})
			if err != nil {
				return nil, err
			}
			var inner storage.Storage = blobsFail{s, d, mirrorfixture.Name(i)}
			if d.wrapped {
				inner = storage.Forwarder{Inner: inner}
			}
			f := storagetest.Faulty(inner)
			d.mu.Lock()
			defer d.mu.Unlock()
			d.open[mirrorfixture.Name(i)], d.seen[mirrorfixture.Name(i)] = s, f
			return f, nil
		}})
	}
	return d
}

// storage returns the storage that the named backend opened last.
func (d *disks) storage(name string) *filestorage.Storage {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.open[name]
}

func (d *disks) faulty(name string) *storagetest.FaultyStorage {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.seen[name]
}

func (d *disks) file(i int) string { return filepath.Join(d.dirs[i], "Data.fs") }

// fill commits a few transactions and remembers the files.
func (d *disks) fill() *raidstorage.Mirror {
	d.t.Helper()
	d.m = mirrorfixture.Open(d.t, d.cfg)
	data := []string{
		storagetest.Pickled("root", 1, 2, 3),
		storagetest.Pickled("the first revision", 2),
		storagetest.Pickled("the second revision", 3),
		storagetest.Pickled("another object"),
		storagetest.Pickled("a third object, of which there is one revision only"),
	}
	for i, oid := range []raidstorage.OID{0, 1, 1, 2, 3} {
		tid, err := mirrorfixture.Commit(d.m, oid, data[i])
		if err != nil {
			d.t.Fatal(err)
		}
		d.tids = append(d.tids, tid)
	}
	d.tids = append(d.tids, storagetest.Transact(d.t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.(raidstorage.BlobTxn).StoreBlob(d.t.Context(), 4, 0, []byte(blobRecord), strings.NewReader("what the blob holds"))
	}))
	if _, err := mirrorfixture.Commit(d.m, 5, storagetest.Pickled("the last one")); err != nil {
		d.t.Fatal(err)
	}
	for i := range d.dirs {
		d.good = append(d.good, d.all(i))
	}
	return d.m
}

// all returns the contents of a disk's Data.fs and blobs, by path.
func (d *disks) all(i int) map[string][]byte {
	d.t.Helper()
	files := map[string][]byte{}
	err := filepath.WalkDir(d.dirs[i], func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() && (strings.HasSuffix(path, ".fs") || strings.HasSuffix(path, ".blob")) {
			files[path], err = os.ReadFile(path)
		}
		return err
	})
	if err != nil {
		d.t.Fatal(err)
	}
	return files
}

// wantAsBefore checks that all disks except those in hurt hold their original contents, followed by
// any later commits.
func (d *disks) wantAsBefore(hurt ...int) {
	d.t.Helper()
	for i, files := range d.good {
		now := d.all(i)
		for path, b := range files {
			same := bytes.HasPrefix(now[path], b)
			if want := !slices.Contains(hurt, i); same != want && want {
				d.t.Errorf("%s is not what it was", path)
			}
		}
	}
}

// wantUnchanged checks that no existing byte of any database has changed since the corruption.
func (d *disks) wantUnchanged() {
	d.t.Helper()
	for i, files := range d.good {
		now := d.all(i)
		for path, b := range files {
			if !strings.HasPrefix(string(now[path]), string(b)) || strings.HasSuffix(path, ".blob") && len(now[path]) != len(b) {
				d.t.Errorf("%s was changed", path)
			}
		}
	}
}

// corruptFile overwrites bytes of Data.fs, at offset from the last occurrence of find.
func (d *disks) corruptFile(i int, find string, offset int, to string) {
	d.t.Helper()
	b, err := os.ReadFile(d.file(i))
	if err != nil {
		d.t.Fatal(err)
	}
	at := bytes.LastIndex(b, []byte(find)) // the transaction's description has an earlier match
	if at < 0 {
		d.t.Fatalf("%q is not there", find)
	}
	f, err := os.OpenFile(d.file(i), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt([]byte(to), int64(at+offset))
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		d.t.Fatal(err)
	}
}

// header flips a bit at offset place in the header of the record that holds data.
func (d *disks) header(i int, data string, place int) {
	d.t.Helper()
	b, err := os.ReadFile(d.file(i))
	if err != nil {
		d.t.Fatal(err)
	}
	at := bytes.LastIndex(b, []byte(data)) - 42 + place
	d.corruptFile(i, string(b[at-20:at+21]), 20, string([]byte{b[at] ^ 0x10}))
}

func (d *disks) blob(i int) string {
	d.t.Helper()
	path, err := d.storage(mirrorfixture.Name(i)).BlobPath(d.t.Context(), 4, d.tids[5])
	if err != nil {
		d.t.Fatal(err)
	}
	return path
}

func (d *disks) rewriteBlob(i int, content string) {
	d.t.Helper()
	path := d.blob(i)
	if err := errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, []byte(content), 0o600)); err != nil {
		d.t.Fatal(err)
	}
}

func (d *disks) repair() raidstorage.VerifyReport {
	d.t.Helper()
	return verify(d.t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true})
}

func (d *disks) wantInSync(names ...string) {
	d.t.Helper()
	r, err := d.reg.Load(d.t.Context())
	if got := slices.Sorted(slices.Values(r.InSync)); err != nil || !slices.Equal(got, names) {
		d.t.Errorf("in sync are %v (%v), want %v", got, err, names)
	}
}

// corruptWith runs do to corrupt the disks, and remembers their new contents.
func (d *disks) corruptWith(do func()) {
	do()
	for i := range d.dirs {
		d.good[i] = d.all(i)
	}
}

func (d *disks) disable(name string) {
	if err := d.m.Disable(context.Background(), name, "meanwhile"); err != nil {
		d.t.Error(err)
	}
}

func (d *disks) wantDamaged(names ...string) {
	d.t.Helper()
	r, err := d.reg.Load(d.t.Context())
	if err != nil || !slices.Equal(r.Damaged, names) {
		d.t.Errorf("damaged are %v (%v), want %v", r.Damaged, err, names)
	}
}

// onIterate runs f once, before the named backend's nth iteration that starts at tid, counted from
// 1.
func (d *disks) onIterate(name string, tid raidstorage.TID, n int, f func()) {
	seen := d.faulty(name)
	var done atomic.Bool
	seen.Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Hook: func() {
		count := 0
		for _, c := range seen.Calls() {
			if c.Call == storagetest.CallIterate && c.TID == tid {
				count++
			}
		}
		if count >= n && done.CompareAndSwap(false, true) {
			f()
		}
	}})
}

// served puts disk i behind a zeoserver.
func (d *disks) served(i int) {
	d.t.Helper()
	dir := d.dirs[i]
	// Like runzeo, a backend without peers does not check its reads.
	unchecked := openargs.With(d.t.Context(), func(a *openargs.Args) { a.OnDamage = func(uint64) {} })
	s, err := filestorage.Open(unchecked, d.file(i), filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: filestorage.NoSync})
	if err != nil {
		d.t.Fatal(err)
	}
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": s}, TempDir: d.t.TempDir()})
	if err != nil {
		d.t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		d.t.Fatal(err)
	}
	var group sync.WaitGroup
	group.Go(func() { _ = server.Serve(l) }) // returns when the server is closed
	d.t.Cleanup(func() {
		_ = server.Close() // pending client requests fail
		_ = s.Close()
		group.Wait()
	})
	d.cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		c, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{l.Addr().String()}})
		if err != nil {
			return nil, err
		}
		d.mu.Lock()
		defer d.mu.Unlock()
		d.open[mirrorfixture.Name(i)] = s
		return c, nil
	}
}

// blobsFail is a file storage whose blob reads can be made to fail.
type blobsFail struct {
	*filestorage.Storage
	d    *disks
	name string
}

func (b blobsFail) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range b.Storage.Iterate(ctx, from, through) {
			if err == nil {
				txn.Records = b.records(txn.Records)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (b blobsFail) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	if err := b.err(ctx); err != nil {
		return nil, err
	}
	return b.Storage.OpenBlob(ctx, oid, serial)
}

func (b blobsFail) records(records iter.Seq2[raidstorage.Record, error]) iter.Seq2[raidstorage.Record, error] {
	return func(yield func(raidstorage.Record, error) bool) {
		for r, err := range records {
			if open := r.OpenBlob; open != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					if err := b.err(ctx); err != nil {
						return nil, err
					}
					return open(ctx)
				}
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

func (b blobsFail) err(ctx context.Context) error {
	b.d.mu.Lock()
	defer b.d.mu.Unlock()
	if f := b.d.blobErrors[b.name]; f != nil {
		return f(ctx)
	}
	return nil
}
