//go:build long

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// powerDir is a directory that simulates power failures. Any part of the unsynced file contents and
// any subset of the unsynced directory changes may survive. After each call, it passes the possible
// directory states to check.
type powerDir struct {
	filestorage.DirOps
	t     *testing.T
	check func(call string, names map[string][]byte)
	after func(call string) // runs after each call, without the lock

	mu       sync.Mutex
	durable  map[string]*inode
	now      map[string]*inode
	pending  []nameOp
	seen     map[string]bool
	hashSeed maphash.Seed
	images   int
}

// inode is a file, independent of its names.
type inode struct {
	filestorage.File
	dir  *powerDir
	disk disk // its durable part and its unsynced writes
	name string
}

// nameOp adds a name of a file, removes one, or does both atomically.
type nameOp struct {
	give string
	to   *inode
	take string
}

func (op nameOp) apply(names map[string]*inode) {
	if op.take != "" {
		delete(names, op.take)
	}
	if op.give != "" {
		names[op.give] = op.to
	}
}

func (d *powerDir) nameOp(call string, op nameOp, err error) error {
	if err != nil {
		return err
	}
	d.mu.Lock()
	op.apply(d.now)
	d.pending = append(d.pending, op)
	d.losePower(call)
	d.mu.Unlock()
	if d.after != nil {
		d.after(call)
	}
	return nil
}

func (d *powerDir) Create(path string) (filestorage.File, error) {
	f, err := d.DirOps.Create(path)
	if err != nil {
		return nil, err
	}
	name := filepath.Base(path)
	node := &inode{File: f, dir: d, name: name}
	return node, d.nameOp("create "+name, nameOp{give: name, to: node}, nil)
}

func (d *powerDir) Remove(path string) error {
	name := filepath.Base(path)
	return d.nameOp("remove "+name, nameOp{take: name}, d.DirOps.Remove(path))
}

func (d *powerDir) Link(old, new string) error {
	name := filepath.Base(new)
	return d.nameOp("link "+name, nameOp{give: name, to: d.node(old)}, d.DirOps.Link(old, new))
}

func (d *powerDir) Rename(old, new string) error {
	name := filepath.Base(new)
	op := nameOp{give: name, to: d.node(old), take: filepath.Base(old)}
	return d.nameOp("rename to "+name, op, d.DirOps.Rename(old, new))
}

func (d *powerDir) node(path string) *inode {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.now[filepath.Base(path)]
}

func (d *powerDir) SyncDir(path string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.durable, d.pending = maps.Clone(d.now), nil
	d.losePower("sync the directory")
	return d.DirOps.SyncDir(path)
}

func (n *inode) record(call string, w diskWrite) {
	n.dir.mu.Lock()
	n.disk.unsynced = append(n.disk.unsynced, w)
	n.dir.losePower(call + " " + n.name)
	n.dir.mu.Unlock()
	if n.dir.after != nil {
		n.dir.after(call + " " + n.name)
	}
}

func (n *inode) WriteAt(b []byte, off int64) (int, error) {
	written, err := n.File.WriteAt(b, off)
	n.record("write", diskWrite{off, bytes.Clone(b)})
	return written, err
}

func (n *inode) Truncate(size int64) error {
	n.record("truncate", diskWrite{off: size})
	return n.File.Truncate(size)
}

func (n *inode) Sync() error {
	n.dir.mu.Lock()
	for _, w := range n.disk.unsynced {
		n.disk.durable = w.apply(n.disk.durable)
	}
	n.disk.unsynced = nil
	n.dir.losePower("sync " + n.name)
	n.dir.mu.Unlock()
	return n.File.Sync()
}

// contents returns one of the file's possible contents. The kinds keep none of the unsynced writes,
// all, all but the last, only the last, or half of it.
func (n *inode) contents(kind int) []byte {
	unsynced := n.disk.unsynced
	if len(unsynced) == 0 || kind == 0 {
		return n.disk.durable
	}
	image := slices.Clone(n.disk.durable)
	last := unsynced[len(unsynced)-1]
	if kind < 3 {
		for _, w := range unsynced[:len(unsynced)-1] {
			image = w.apply(image)
		}
	}
	switch {
	case kind == 1 || kind == 3 || last.data == nil && kind == 4:
		return last.apply(image)
	case kind == 4:
		half := len(last.data) / 2
		return diskWrite{last.off + int64(half), last.data[half:]}.apply(image)
	}
	return image
}

const contentKinds = 5

// losePower checks every subset of the pending directory changes, each with several file contents.
func (d *powerDir) losePower(call string) {
	if d.check == nil {
		return
	}
	type version struct {
		node *inode
		kind int
	}
	// The sets of names share the files, so each version of a file is built and hashed once.
	contents, sums := make(map[version][]byte), make(map[version]uint64)
	for set := range 1 << len(d.pending) {
		names := maps.Clone(d.durable)
		for i, op := range d.pending {
			if set&(1<<i) != 0 {
				op.apply(names)
			}
		}
		for kind := range contentKinds {
			image, key := make(map[string][]byte), ""
			for _, name := range slices.Sorted(maps.Keys(names)) {
				v := version{names[name], kind}
				if _, ok := contents[v]; !ok {
					contents[v] = v.node.contents(kind)
					sums[v] = maphash.Bytes(d.hashSeed, contents[v])
				}
				image[name] = contents[v]
				key += fmt.Sprintf("%s %x\n", name, sums[v])
			}
			if !d.seen[key] {
				d.seen[key] = true
				d.images++
				d.check(fmt.Sprintf("%s, names %b, contents %d", call, set, kind), image)
			}
		}
	}
}

// A staged pack that ends without a switch leaves the database unchanged, even if the power fails
// while it ends.
func TestNoPowerFailureAtTheEndOfAStagedPackHarmsTheDatabase(t *testing.T) {
	t.Parallel()
	losePowerWhilePacking(t, filestorage.Options{}, func(s *filestorage.Storage, through storage.TID, _ func(string)) error {
		staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: []storage.OID{3, 4}})
		if err != nil {
			return err
		}
		if err := errors.Join(staged.CatchUp(t.Context()), staged.End(t.Context())); err != nil {
			return err
		}
		return s.Pack(t.Context(), storage.PackOptions{Through: through, GC: true})
	})
}

// losePowerWhilePacking simulates a power failure at every file operation of pack, and whenever it
// calls between.
func losePowerWhilePacking(t *testing.T, opts filestorage.Options, pack func(s *filestorage.Storage, through storage.TID, between func(string)) error) {
	dir := t.TempDir()
	path, scratch := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "crashed")
	setUp := openFor(t, path, filestorage.Options{})
	through := packable(t, setUp)
	if err := setUp.Close(); err != nil {
		t.Fatal(err)
	}
	d := &powerDir{DirOps: filestorage.OSDir(), t: t, seen: make(map[string]bool), hashSeed: maphash.MakeSeed()}
	node := func(name string) *inode {
		return &inode{dir: d, name: name, disk: disk{durable: read(t, filepath.Join(dir, name))}}
	}
	d.durable = map[string]*inode{"Data.fs": node("Data.fs"), "Data.fs.index": node("Data.fs.index")}
	write(t, path+".old", []byte("of the pack before"))
	d.durable["Data.fs.old"] = node("Data.fs.old")
	d.now = maps.Clone(d.durable)

	s, err := filestorage.OpenWith(t.Context(), path, opts, func(f filestorage.File) filestorage.File {
		d.durable["Data.fs"].File = f
		return d.durable["Data.fs"]
	})
	if err != nil {
		t.Fatal(err)
	}
	s.SetDir(d)
	atLeast := 0
	commits := map[string]string{"create Data.fs.pack": "one", "create Data.fs.pack.index": "two"}
	d.after = func(call string) {
		if text, ok := commits[call]; ok {
			delete(commits, call)
			put(t, s, 2, storagetest.Pickled("committed meanwhile: "+text, 1))
			d.mu.Lock()
			atLeast++ // it is acknowledged
			d.mu.Unlock()
		}
	}
	unpacked, oldIndex := len(read(t, path)), read(t, path+".index")
	allowed := statesAroundPack(t, read(t, path), through, "one", "two")
	sample := sampler(t, 3)
	d.check = func(call string, names map[string][]byte) {
		if sample() {
			checkImage(t, scratch, call, names, allowed[atLeast:])
		}
		if len(names["Data.fs"]) < unpacked && bytes.Equal(names["Data.fs.index"], oldIndex) {
			t.Errorf("%s: the packed file has the index of the old one", call)
		}
	}
	err = pack(s, through, func(call string) {
		d.mu.Lock()
		defer d.mu.Unlock()
		clear(d.seen)
		d.losePower(call)
	})
	if err != nil {
		t.Fatal(err)
	}
	d.mu.Lock()
	atLeast = len(allowed) - 1
	clear(d.seen)
	d.losePower("after it")
	d.mu.Unlock()
	if _, err := os.Stat(path + ".old"); os.IsNotExist(err) != opts.PackDropOld {
		t.Errorf("Data.fs.old: %v", err)
	}
	d.mu.Lock()
	d.check = nil
	d.mu.Unlock()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d images", d.images)
}

// statesAroundPack returns the database's contents after each prefix of the commits in texts, and
// finally after all of them and a pack.
func statesAroundPack(t *testing.T, data []byte, through storage.TID, texts ...string) []string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, data)
	s := openFor(t, path, filestorage.Options{})
	states := []string{liveOf(t, s)}
	for _, text := range texts {
		put(t, s, 2, storagetest.Pickled("committed meanwhile: "+text, 1))
		states = append(states, liveOf(t, s))
	}
	if err := s.Pack(t.Context(), storage.PackOptions{Through: through, GC: true}); err != nil {
		t.Fatal(err)
	}
	return append(states, liveOf(t, s))
}

// liveOf describes the log. It omits tids, which differ between runs, and truncates long data.
func liveOf(t *testing.T, s *filestorage.Storage) string {
	t.Helper()
	var b bytes.Buffer
	for _, txn := range readLog(t, s) {
		fmt.Fprintf(&b, "T %q\n", byte(txn.Meta.Status))
		for _, rec := range txn.Records {
			fmt.Fprintf(&b, "R %v %q %v\n", rec.OID, rec.Data[:min(len(rec.Data), 200)], rec.DataTID != 0)
		}
	}
	return b.String()
}

func checkImage(t *testing.T, scratch, call string, names map[string][]byte, allowed []string) {
	if err := os.RemoveAll(scratch); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(scratch, 0o777); err != nil {
		t.Fatal(err)
	}
	for name, content := range names {
		write(t, filepath.Join(scratch, name), content)
	}
	s, err := filestorage.Open(context.Background(), filepath.Join(scratch, "Data.fs"),
		filestorage.Options{Durability: filestorage.NoSync, MustExist: true})
	if err != nil {
		t.Errorf("%s: %v", call, err)
		return
	}
	defer s.Close()
	if got := liveOf(t, s); !slices.Contains(allowed, got) {
		t.Errorf("%s: the file holds\n%.400s\nallowed is\n%.400q", call, got, allowed)
	}
	for _, suffix := range []string{".pack", ".pack.index"} {
		if _, err := os.Stat(filepath.Join(scratch, "Data.fs"+suffix)); !os.IsNotExist(err) {
			t.Errorf("%s: Data.fs%s is still there (%v)", call, suffix, err)
		}
	}
}
