package statedir

// The disk of a state directory can be replaced while its mirror runs (rule F5). A Dir from [OpenRecreating] therefore
// remembers its files, and compares them with the directory before each operation. If anything has changed:
//
//  1. Release the lock if the path no longer leads to it, so that the old disk is no longer busy. If a directory above it
//     was only renamed, refuse instead: a new directory of the old name would be in the way of its return.
//  2. Refuse if the disk is not mounted, or if the directory has another record.
//  3. Create the directory and take its lock, unless that is still held. Look for another record again.
//  4. Write the files that differ, and the record last.
//
// Crash points: until the record is written, the next start is a first start, as it would have been before.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// maxUnconfirmed bounds memory.unconfirmed while a disk fails every update.
const maxUnconfirmed = 8

// memory is what a Dir needs to recreate itself, in addition to its known files. Dir.slot guards it.
type memory struct {
	logger  *slog.Logger
	origin  mounts.Origin // at the start, or since link was last moved
	link    string        // the last symbolic link in the path at the start, or ""
	dirMode fs.FileMode
	hasTemp bool                 // it had a directory for temporary files
	lock    fs.FileInfo          // of the last lock that was held
	others  map[string]knownFile // see [statekinds.Recreated]
	// parents holds the directories above origin.Dir by their paths, as they were when the last lock was taken.
	parents map[string]fs.FileInfo
	// unconfirmed holds the last confirmed record and the failed updates since then. The disk may have any of them (rule M4).
	unconfirmed [][]byte
}

// LostError reports that a state directory is no longer the one that was opened, and cannot be recreated yet.
type LostError struct {
	Dir  string
	Err  error
	Hint string
}

// Problem returns the message without the hint.
func (e *LostError) Problem() string {
	return fmt.Sprintf("cannot recreate state directory %s: %v", plaintext.Line(e.Dir), e.Err)
}

func (e *LostError) Error() string { return e.Problem() + "; " + e.Hint }
func (e *LostError) Unwrap() error { return e.Err }

// OpenRecreating is like [Open], but the Dir recreates files that are lost while it is open. Its operations return
// a [*LostError] as long as that is impossible.
func OpenRecreating(dir string, logger *slog.Logger) (*Dir, error) {
	d, err := Open(dir)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(dir)
	lock, lockErr := d.lock.Stat()
	if err := cmp.Or(err, lockErr); err != nil {
		return nil, errors.Join(fmt.Errorf("state directory: %w", err), d.Close())
	}
	for _, k := range statekinds.Of(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles) {
		_ = d.read(k.File, new(json.RawMessage)) // the user of a damaged file reports it
	}
	_, err = os.Stat(d.file(statekinds.TempDir))
	d.memory = &memory{logger: logger, origin: mounts.OriginOf(dir), dirMode: info.Mode().Perm(), hasTemp: err == nil, lock: lock,
		link: lastLink(dir), others: make(map[string]knownFile)}
	d.memory.rememberParents()
	return d, nil
}

func (m *memory) rememberParents() {
	m.parents = make(map[string]fs.FileInfo)
	for dir := m.origin.Dir; dir != filepath.Dir(dir); {
		dir = filepath.Dir(dir)
		m.parents[dir], _ = os.Stat(dir) // nil is the same as no directory
	}
}

// lastLink returns the longest prefix of path that is a symbolic link, or "".
func lastLink(path string) string {
	for path = filepath.Clean(path); path != filepath.Dir(path); path = filepath.Dir(path) {
		if _, err := os.Readlink(path); err == nil {
			return path
		}
	}
	return ""
}

// maintain makes sure that the directory is locked and has the known files. The caller holds d.slot.
func (d *Dir) maintain() error {
	m := d.memory
	if m == nil {
		return nil
	}
	if now, err := os.Stat(d.file(statekinds.LockFile)); err != nil || !os.SameFile(m.lock, now) {
		if d.hasLinkMoved() {
			m.origin = mounts.OriginOf(d.path) // where the next start looks for the record
		} else if d.isParentRenamed() {
			hint := "rename that back or, only if its new name is to stay, run: mkdir -p " + plaintext.Typed(filepath.Dir(m.origin.Dir))
			return d.lost(errors.New("a directory above it was renamed"), hint)
		}
		d.releaseLock()
	}
	if d.lock != nil && !d.hasChanged() {
		d.rememberOthers()
		return nil
	}
	err := d.recreate()
	if _, isExplained := errors.AsType[*LostError](err); err == nil || isExplained {
		return err
	}
	if dir := plaintext.Typed(m.origin.Dir); errors.Is(err, fs.ErrPermission) {
		create := fmt.Sprintf("mkdir -p %s && chown %d %[1]s", dir, os.Geteuid())
		return d.lost(err, "it must belong to the server's user; as root, run: "+create)
	}
	return d.lost(err, "repair or replace its disk")
}

func (d *Dir) lost(err error, hint string) error {
	return &LostError{Dir: d.path, Err: err, Hint: hint}
}

// hasLinkMoved reports whether a link in the path leads to another directory now, as after a deployment. A link that
// is missing or dangles may be about to return, so no directory must take its name.
func (d *Dir) hasLinkMoved() bool {
	_, err := os.Stat(d.memory.link)
	return err == nil && mounts.Resolve(d.path) != d.memory.origin.Dir
}

// isParentRenamed reports whether a directory above has left its name vacant, although the lock file still exists.
func (d *Dir) isParentRenamed() bool {
	m := d.memory
	above := filepath.Dir(m.origin.Dir)
	if d.lock == nil || osfile.MayExist(above) || m.isUnmounted() {
		return false
	}
	for !osfile.MayExist(above) {
		above = filepath.Dir(above)
	}
	if info, err := os.Stat(above); err != nil || !os.SameFile(info, m.parents[above]) {
		return false // a deployment or another disk has taken its name, and the old disk may hang
	}
	lock, err := d.lock.Stat()
	return err == nil && !osfile.IsUnlinked(lock)
}

func (m *memory) isUnmounted() bool { return mounts.OriginOf(m.origin.Dir).Unmounted(m.origin) }

func (d *Dir) releaseLock() {
	if lock := d.lock; lock != nil {
		d.lock = nil
		_ = d.disk.Release(func() error { return unlock(lock) }) // its disk may have failed
	}
}

// hasChanged reports whether a known file was removed, or the record replaced or modified. It omits the checkpoint, which
// may be being written.
func (d *Dir) hasChanged() bool {
	for name, k := range d.known.Range {
		if name == statekinds.CheckpointFile {
			continue
		}
		now, err := os.Stat(d.file(name.(string)))
		isOtherRecord := name == statekinds.RecordFile && err == nil && !k.(knownFile).isCurrent(now)
		if errors.Is(err, fs.ErrNotExist) || isOtherRecord {
			return true
		}
	}
	return false
}

// rememberOthers follows the changes that other packages make to their files.
func (d *Dir) rememberOthers() {
	others := d.memory.others
	for _, name := range statekinds.Recreated() {
		switch info, err := os.Stat(d.file(name)); {
		case errors.Is(err, fs.ErrNotExist):
			delete(others, name)
		case err == nil && !others[name].isCurrent(info):
			if text, err := statefile.ReadFile(d.file(name)); err == nil {
				others[name] = knownFile{info, text}
			}
		}
	}
}

// recreate performs steps 2 to 4.
func (d *Dir) recreate() error {
	m := d.memory
	if d.lock == nil {
		if err := d.lockAgain(); err != nil {
			return err
		}
	}
	if err := d.checkRecord(); err != nil {
		return err
	}
	if m.hasTemp {
		_ = os.Mkdir(d.file(statekinds.TempDir), 0o700) // its users report a failure
	}
	for name, k := range m.others {
		if _, err := os.Stat(d.file(name)); errors.Is(err, fs.ErrNotExist) {
			if err := cmp.Or(osfile.Replace(d.file(name), k.text), os.Chmod(d.file(name), k.info.Mode().Perm())); err != nil {
				return err
			}
		}
	}
	var names []string
	for name := range d.known.Range {
		if name != statekinds.RecordFile && name != statekinds.CheckpointFile {
			names = append(names, name.(string))
		}
	}
	select {
	case d.checkpoint.held <- struct{}{}:
		defer func() { <-d.checkpoint.held }()
		names = append(names, statekinds.CheckpointFile)
	default: // that write may hang on the old disk, and the record has an earlier checkpoint
	}
	return d.writeAgain(append(names, statekinds.RecordFile))
}

// lockAgain creates the directory and takes its lock. It changes nothing in one that has another record.
func (d *Dir) lockAgain() error {
	m := d.memory
	if m.isUnmounted() {
		cause := fmt.Errorf("the disk that was mounted at %s is missing", plaintext.Line(m.origin.Point))
		return d.lost(cause, "mount it, or a new disk in its place")
	}
	if err := d.checkRecord(); err != nil {
		return err
	}
	if _, err := os.Stat(d.path); errors.Is(err, fs.ErrNotExist) {
		if err := MakeDir(m.origin.Dir, m.dirMode); err != nil { // the path may be a link to it
			return err
		}
	}
	lock, err := lockDir(d.path, m.lock.Mode().Perm())
	if held, ok := errors.AsType[*storage.InvalidError](err); ok { // that type would blame the commit
		return d.lost(errors.New("another process holds its lock"), held.Reason)
	} else if err != nil {
		return err
	}
	info, err := lock.Stat()
	if err != nil {
		return errors.Join(err, unlock(lock))
	}
	d.lock, m.lock = lock, info
	m.rememberParents()
	return nil
}

// checkRecord fails if the directory has a record that is not the current one. An older one would list backends as in
// sync that have missed commits, and any other may be all that its own mirror has.
func (d *Dir) checkRecord() error {
	path := d.file(statekinds.RecordFile)
	text, err := statefile.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	}
	isOwn := func(own []byte) bool { return own != nil && bytes.Equal(own, text) }
	if isOwn(d.remembered(statekinds.RecordFile)) || slices.ContainsFunc(d.memory.unconfirmed, isOwn) {
		return nil
	}
	path = mounts.Resolve(path)
	moveAside := fmt.Sprintf("mv %s %s", plaintext.Typed(path), plaintext.Typed(path+".other"))
	hint := "if the directory belongs to another server, mount the right disk; if this server's own disk has returned, " +
		"or a deployment was rolled back, run: " + moveAside
	return d.lost(errors.New("it has another membership record, or an older one"), hint)
}

// writeAgain gives the named files their known contents, in that order. Beside an untouched record, it only writes
// missing files: the directory is not lost then, and a person may have changed the others.
func (d *Dir) writeAgain(names []string) error {
	var written []string
	onlyMissing := d.recall(statekinds.RecordFile) != nil
	for _, name := range names {
		want := d.remembered(name)
		if want == nil {
			continue
		}
		switch have, err := statefile.ReadFile(d.file(name)); {
		case err == nil && bytes.Equal(have, want):
			d.remember(name, want)
			continue
		case onlyMissing && !errors.Is(err, fs.ErrNotExist):
			continue
		}
		if err := d.replace(name, want); err != nil {
			return err
		}
		written = append(written, name)
	}
	if written != nil {
		d.memory.logger.Warn("recreated files of the state directory from memory", "directory", d.path, "files", written)
	}
	return nil
}

// noteUnconfirmed notes an update of the record that the disk may or may not have.
func (m *memory) noteUnconfirmed(before, update []byte) {
	if m.unconfirmed == nil {
		m.unconfirmed = [][]byte{before}
	}
	if m.unconfirmed = append(m.unconfirmed, update); len(m.unconfirmed) > maxUnconfirmed {
		m.unconfirmed = slices.Delete(m.unconfirmed, 1, 2)
	}
}
