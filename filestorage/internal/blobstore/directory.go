package blobstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob directory holds one file for each revision with a blob, in the layout of Python's
// ZODB.blob:
//
//	.layout                              the word "bushy" or "lawn", without a newline
//	.raidstorage-id                      unique id of the directory; Python does not write it
//	damaged/                             what repairs have replaced; see package setaside
//	tmp/                                 files that are not part of a transaction yet
//	0x00/0x00/.../0x00/0x2a/0x03f1.blob  bushy: one level for each byte of the oid
//	0x2a/0x03f1.blob                     lawn: one directory for each oid
//
// Tids in file names, and oids in a lawn, omit leading zero bytes. A file is written in tmp,
// fsynced and renamed, and never changes afterwards. As in Python, it is read-only.
const (
	blobTempDir = "tmp"
	// The prefix distinguishes this package's temporary files from Python's.
	blobTempPrefix = "raidstorage-"
	blobTempSuffix = ".tmp"
	blobIDFile     = blobdir.IDFile
)

// maxConcurrentSyncs bounds the open files that wait for the disk: separately for staged blobs and
// for the directories of a vote or a round.
const maxConcurrentSyncs = 32

// maxSyncedParents bounds directory.syncedParents. A forgotten directory costs one more fsync.
const maxSyncedParents = 1 << 14

// directory is an open blob directory. It is safe for concurrent use.
type directory struct {
	path   string
	layout string // blobdir.Bushy or blobdir.Lawn
	id     string // content of blobIDFile; may be empty if read-only or the disk is full
	isNew  bool   // whether the directory was unused before this open
	sync   bool
	opened fs.FileInfo // of path at the open; nil if read-only
	// session distinguishes the temporary files of this open from older ones; empty if read-only.
	session string
	// wrongMarker and mixed are the results of detectLayout.
	wrongMarker, mixed bool
	unreadable         []string // the markers that had a bad sector at the open
	linksOnly          bool     // whether all yields only symbolic links
	// mkdirLock is held while object directories are created.
	mkdirLock chan struct{}
	mu        sync.Mutex // guards creating and syncedParents; never held across I/O
	// creating holds the paths of the directories that the holder of mkdirLock may have created.
	creating map[string]bool
	// syncedParents holds the paths of directories whose subdirectories are known to be durable, or to
	// become so with the next syncDeferred. Elsewhere, a killed process may have left unsynced ones.
	syncedParents map[string]bool
	deferred      deferredDirs
	bulk          bulkSync
	// syncSlots has an element for each staged blob that is being fsynced in the background.
	syncSlots chan struct{}
	table     *table // nil unless it belongs to a writable Store
	// syncFile fsyncs a file or directory. Tests replace it.
	syncFile func(*os.File) error
}

// openDirectory opens or creates the blob directory at path. A read-only directory must exist and is
// not modified.
func openDirectory(path string, readOnly, sync bool) (*directory, error) {
	path = filepath.Clean(path) // sibling names are formed by appending a suffix
	layout, marked, err := blobdir.LayoutOf(path)
	var unreadable []string
	if osfile.IsBadSector(err) { // detectLayout corrects the guess
		layout, err, unreadable = blobdir.Bushy, nil, []string{blobdir.Marker}
	}
	if err != nil && (readOnly || !isMissing(err)) {
		return nil, err
	}
	isNew := false
	if !marked {
		if isNew, err = blobdir.IsNew(path); err != nil {
			return nil, err
		}
	}
	d := &directory{path: path, layout: layout, isNew: isNew, sync: sync, mkdirLock: make(chan struct{}, 1), syncFile: (*os.File).Sync}
	d.syncSlots = make(chan struct{}, maxConcurrentSyncs)
	d.bulk.after, d.bulk.allowed, d.bulk.syncFS = bulkAfter, osfile.CanSyncFS, osfile.SyncFS
	d.wrongMarker = d.detectLayout() && marked
	if d.id, err = d.readID(); osfile.IsBadSector(err) && !readOnly { // with a new id, a mirror compares the blobs (rule S12)
		err, unreadable = nil, append(unreadable, blobIDFile)
	}
	d.unreadable = unreadable
	if err != nil || readOnly {
		return d, err
	}
	d.session = rand.Text()[:8]
	if err := d.makeDir(path, privateDir); err != nil {
		return nil, err
	}
	if d.opened, err = os.Stat(path); err != nil {
		return nil, err
	}
	if err := d.initialize(marked); err != nil && !(marked && osfile.IsFull(err)) {
		return nil, err
	}
	if err := d.syncDir(filepath.Dir(path)); err != nil { // an earlier open may have crashed
		return nil, err
	}
	return d, d.removeTemps()
}

// initialize creates the markers and tmp. On a full disk, a marked directory can do without: tmp is
// created when it is needed, and the rest at the next open.
func (d *directory) initialize(marked bool) error {
	if !marked || d.wrongMarker { // first: unmarked, tmp would look like a lawn
		if err := d.writeMarker(blobdir.Marker, d.layout); err != nil {
			return err
		}
	}
	if d.id == "" {
		id := rand.Text()
		if err := d.writeMarker(blobIDFile, id); err != nil {
			return err
		}
		d.id = id
	}
	return d.makeDir(d.temp(), 0o777)
}

// writeMarker writes a hidden file atomically, because an empty marker would make Python fail.
func (d *directory) writeMarker(name, content string) error {
	f, err := os.OpenFile(filepath.Join(d.path, name+blobTempSuffix), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o666)
	if err != nil {
		return err
	}
	_, err = f.WriteString(content)
	if err == nil && d.sync {
		err = d.syncFile(f)
	}
	if err = errors.Join(err, f.Close(), d.chown(f.Name())); err == nil {
		err = os.Rename(f.Name(), filepath.Join(d.path, name))
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return d.syncDir(d.path)
}

func (d *directory) isLawn() bool { return d.layout == blobdir.Lawn }

// readID returns the directory's id, or "" if it has none.
func (d *directory) readID() (string, error) {
	f, err := osfile.OpenRegular(filepath.Join(d.path, blobIDFile), os.O_RDONLY, 0) // each health check reads it
	if err != nil {
		return "", ignoreMissing(err)
	}
	defer f.Close() // only read
	b, err := io.ReadAll(f)
	return string(bytes.TrimSpace(b)), err
}

// isPresent reports whether the path still refers to this directory. Its file system may have been
// unmounted, or another one mounted over it.
func (d *directory) isPresent() bool {
	if d.id != "" {
		id, err := d.readID()
		return err == nil && id == d.id || osfile.IsBadSector(err) && d.isOpened()
	}
	unused, err := blobdir.IsNew(d.path)
	return err == nil && !unused
}

// isForbidden reports whether the path still refers to this directory, but this process may no longer read it.
func (d *directory) isForbidden() bool {
	_, err := d.readID()
	return errors.Is(err, fs.ErrPermission) && d.isOpened()
}

// isOpened reports whether the path has the inode that a writable open has found.
func (d *directory) isOpened() bool {
	now, err := os.Stat(d.path)
	return err == nil && d.opened != nil && os.SameFile(d.opened, now)
}

func (d *directory) temp() string { return filepath.Join(d.path, blobTempDir) }

// oidDir returns the directory of oid's blobs, relative to the blob directory.
func (d *directory) oidDir(oid storage.OID) string { return blobdir.Folder(d.layout, oid) }

// file returns the path of the blob of the revision of oid that tid wrote.
func (d *directory) file(oid storage.OID, tid storage.TID) string {
	return filepath.Join(d.path, blobdir.File(d.layout, oid, tid))
}

// parseShortHex parses the output of blobdir.ShortHex. It rejects other spellings, which would name
// different files.
func parseShortHex(s string) (v uint64, ok bool) {
	digits, ok := strings.CutPrefix(s, "0x")
	if !ok || len(digits) == 0 || len(digits) > 16 {
		return 0, false
	}
	id, err := storage.ParseTID(digits)
	return uint64(id), err == nil && blobdir.ShortHex(id.Bytes()) == s
}

// parseBlobFile returns the tid in the name of a blob file.
func parseBlobFile(name string) (tid storage.TID, ok bool) {
	short, blob := strings.CutSuffix(name, blobdir.Suffix)
	v, ok := parseShortHex(short)
	return storage.TID(v), ok && blob
}

// Name identifies a blob file.
type Name struct {
	OID storage.OID
	TID storage.TID
}

// all yields the blob files in no particular order, and stops after an error. It may miss files
// that are added or removed concurrently. It follows symbolic links to directories, skips other
// files, and removes stale temporary files.
func (d *directory) all() iter.Seq2[Name, error] {
	levels := 8
	if d.isLawn() {
		levels = 1
	}
	return func(yield func(Name, error) bool) { d.walk(d.path, 0, levels, yield) }
}

// folderError concerns only the directory of one object, so a listing can continue after it.
type folderError struct{ error }

func (e folderError) Unwrap() error { return e.error }

// walk yields the blobs that are the given number of levels below dir. oid is the oid prefix that
// dir represents.
func (d *directory) walk(dir string, oid storage.OID, levels int, yield func(Name, error) bool) bool {
	entries, err := os.ReadDir(dir)
	if levels == 0 && osfile.IsFaultOfFile(err) {
		return yield(Name{}, folderError{err})
	}
	if ignoreMissing(err) != nil {
		yield(Name{}, err)
		return false
	}
	for _, e := range entries {
		name := e.Name()
		if levels == 0 {
			d.removeIfStale(dir, e)
			if tid, ok := parseBlobFile(name); ok && (!d.linksOnly || e.Type() == fs.ModeSymlink) && !yield(Name{oid, tid}, nil) {
				return false
			}
			continue
		}
		part, ok := parseShortHex(name)
		if !ok || !isDirOrDirLink(dir, e) || !d.isLawn() && part > 0xff {
			continue
		}
		if !d.walk(filepath.Join(dir, name), oid<<8|storage.OID(part), levels-1, yield) {
			return false
		}
	}
	return true
}

// isDirOrDirLink reports whether the entry of dir is a directory or a symbolic link to one.
func isDirOrDirLink(dir string, e fs.DirEntry) bool {
	if e.Type() != fs.ModeSymlink {
		return e.IsDir()
	}
	info, err := os.Stat(filepath.Join(dir, e.Name()))
	return err == nil && info.IsDir()
}

// mode returns the permissions of the blob directory, which sibling directories inherit.
func (d *directory) mode() fs.FileMode {
	info, err := os.Stat(d.path)
	if err != nil {
		return privateDir
	}
	return info.Mode().Perm() | privateDir
}

// makeOIDDirs creates the directories for the blobs of oids. It fsyncs each parent once, concurrently with the
// others. If deferred is set, it leaves the fsyncs to syncDeferred. ctx only gets the progress.
func (d *directory) makeOIDDirs(ctx context.Context, deferred bool, oids ...storage.OID) (err error) {
	d.mkdirLock <- struct{}{}
	defer func() {
		d.mu.Lock()
		clear(d.creating)
		if err != nil { // a new directory may be left unsynced
			clear(d.syncedParents)
		}
		d.mu.Unlock()
		<-d.mkdirLock
	}()
	unsynced := make(map[string]bool)
	changed := func(parent string) error {
		unsynced[parent] = true
		return nil
	}
	for _, oid := range oids {
		dir := d.oidDir(oid)
		err := d.makeDirWith(filepath.Join(d.path, dir), d.mkdirAnnounced, changed)
		if deferred {
			d.syncParentsLater(dir)
		}
		if err != nil {
			return err
		}
		for _, parent := range d.levels(oid) {
			if !deferred && !d.syncedParents[parent] { // only the holder of mkdirLock writes it
				unsynced[parent] = true
			}
		}
		deadline.Report(ctx)
	}
	if deferred {
		return nil
	}
	parents := slices.Sorted(maps.Keys(unsynced))
	return cmp.Or(newHelpers(maxHelpers).run(context.WithoutCancel(ctx), len(parents), func(i int) error {
		return ignoreMissing(d.syncParent(parents[i])) // a pack removes empty directories; see place
	})...)
}

// makeOIDDir is makeOIDDirs for one object.
func (d *directory) makeOIDDir(oid storage.OID, deferred bool) error {
	return d.makeOIDDirs(context.Background(), deferred, oid)
}

// mkdirAnnounced creates a directory that isDurable rejects until the caller releases mkdirLock.
func (d *directory) mkdirAnnounced(path string) error {
	d.mu.Lock()
	if d.creating == nil {
		d.creating = make(map[string]bool)
	}
	d.creating[path] = true
	d.mu.Unlock()
	return os.Mkdir(path, 0o777)
}

// isDurable reports whether the existing directory of oid and its parents are known to be durable.
// It does not wait for the creation of other directories.
func (d *directory) isDurable(oid storage.OID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for path, parent := range d.levels(oid) {
		if d.creating[path] || !d.syncedParents[parent] {
			return false
		}
	}
	return true
}

// levels yields the path of oid's directory and those above it within the blob directory, each with that of its parent.
func (d *directory) levels(oid storage.OID) iter.Seq2[string, string] {
	return func(yield func(path, parent string) bool) {
		dir := d.oidDir(oid)
		path := filepath.Join(d.path, dir)
		for range strings.Count(dir, string(filepath.Separator)) {
			parent := path[:strings.LastIndexByte(path, filepath.Separator)] // filepath.Dir would clean it again
			if !yield(path, parent) {
				return
			}
			path = parent
		}
		yield(path, d.path)
	}
}

// syncParent fsyncs the directory at path and updates syncedParents. The caller holds mkdirLock.
func (d *directory) syncParent(path string) error {
	err := d.syncDir(path)
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.syncedParents == nil || len(d.syncedParents) >= maxSyncedParents {
		d.syncedParents = make(map[string]bool)
	}
	d.syncedParents[path] = err == nil
	return err
}

// makeDir durably creates path and its missing parents. Subdirectories can rely on the umask,
// because the permissions of the blob directory control access.
func (d *directory) makeDir(path string, mode fs.FileMode) error {
	return d.makeDirWith(path, func(path string) error { return os.Mkdir(path, mode) }, d.syncDir)
}

// makeDirWith is like makeDir, and calls syncDir for the parent of each directory that mkdir creates.
func (d *directory) makeDirWith(path string, mkdir, syncDir func(string) error) error {
	err := mkdir(path)
	if isMissing(err) {
		if err := d.makeDirWith(filepath.Dir(path), mkdir, syncDir); err != nil {
			return err
		}
		err = mkdir(path)
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err == nil && path != d.path {
		err = d.chown(path)
	}
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// chown transfers a file that root has created to the owner of the blob directory, so that the
// owner can still use it.
func (d *directory) chown(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	info, err := os.Stat(d.path)
	if err != nil {
		return ignoreMissing(err) // the blob directory is just being created
	}
	return osfile.ChownLike(path, info)
}

// syncDir fsyncs the directory at path.
func (d *directory) syncDir(path string) error {
	if !d.sync {
		return nil
	}
	dir, err := osfile.OpenRegular(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	err = osfile.IgnoreUnsupportedSync(d.syncFile(dir))
	return errors.Join(err, dir.Close())
}

// removeEmpty removes the empty directories of oid. A concurrent vote recreates them; see place.
func (d *directory) removeEmpty(oid storage.OID) {
	for rel := d.oidDir(oid); rel != "."; rel = filepath.Dir(rel) {
		path := filepath.Join(d.path, rel)
		if info, err := os.Lstat(path); err != nil || !info.IsDir() || os.Remove(path) != nil { // missing, a symlink, or not empty
			return
		}
	}
}

// placeAttempts bounds how often a directory is recreated after a pack has removed it.
const placeAttempts = 10

// place calls f, which puts a file into oid's directory. It creates the directory and retries if it
// is missing, because a concurrent pack removes empty directories. A directory that exists may
// have just been created by another transaction, so place also makes it durable; see makeOIDDirs for
// deferred.
func (d *directory) place(oid storage.OID, deferred bool, f func() error) error {
	var err error
	for range placeAttempts {
		if err = f(); err == nil && !d.isDurable(oid) {
			return d.makeOIDDir(oid, deferred)
		}
		if !isMissing(err) {
			return err
		}
		if err := d.makeOIDDir(oid, deferred); err != nil {
			return err
		}
	}
	return err
}

// linkDurably makes the file at from the blob with the given name, and fsyncs its directory.
func (d *directory) linkDurably(from string, name Name) error {
	to := d.file(name.OID, name.TID)
	if err := d.place(name.OID, false, func() error { return d.link(from, to) }); err != nil {
		return err
	}
	return d.syncDir(filepath.Dir(to))
}

// link hard-links the blob at from to the path to. If the file system cannot link it, link copies
// it.
func (d *directory) link(from, to string) error {
	err := os.Link(from, to)
	if errors.Is(err, fs.ErrExist) { // left by a crash
		if err = os.Remove(to); err == nil {
			err = os.Link(from, to)
		}
	}
	if err == nil || isMissing(err) {
		return err
	}
	return d.copyFile(from, to)
}

// copyFile copies the blob at from to the path to. The content is durable, but the name is not yet.
func (d *directory) copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	out, err := os.CreateTemp(filepath.Dir(to), d.tempPrefix()+"*"+blobTempSuffix) // tmp may be on another file system
	if err != nil {
		return errors.Join(err, in.Close())
	}
	_, err = io.Copy(out, in)
	var info fs.FileInfo
	if err == nil {
		info, err = in.Stat()
	}
	if err == nil {
		err = errors.Join(out.Chmod(info.Mode().Perm()), d.chown(out.Name()))
	}
	if err == nil && d.sync {
		err = d.syncFile(out)
	}
	if err = errors.Join(err, out.Close(), in.Close()); err == nil {
		err = os.Rename(out.Name(), to)
	}
	if err != nil {
		return errors.Join(err, os.Remove(out.Name()))
	}
	return nil
}

// list returns all blobs, sorted by oid and tid.
func (d *directory) list(ctx context.Context, loop *turns.Loop) ([]Name, error) {
	var names []Name
	for name, err := range d.all() {
		loop.Step(ctx)
		storage.StillOpening(ctx)
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	slices.SortFunc(names, Compare)
	return names, nil
}

// Compare orders names by oid and tid.
func Compare(a, b Name) int {
	return cmp.Or(cmp.Compare(a.OID, b.OID), cmp.Compare(a.TID, b.TID))
}

// Mark sets marks[i] if names[i] is name. names is sorted by [Compare].
func Mark(names []Name, marks []bool, name Name) {
	if i, found := slices.BinarySearchFunc(names, name, Compare); found {
		marks[i] = true
	}
}

// privateDir is the mode of a new blob directory.
const privateDir = 0o700

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func ignoreMissing(err error) error {
	if isMissing(err) {
		return nil
	}
	return err
}
