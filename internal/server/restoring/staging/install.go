package staging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/presence"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
)

const (
	indexSuffix = ".index"
	sumsSuffix  = ".sums"
)

// derivedSuffixes returns the suffixes of the files that move with a log, and that a server can rebuild.
func derivedSuffixes() []string { return []string{indexSuffix, sumsSuffix, blobdir.SumsSuffix} }

// journal is the state of an installation. Each phase can be repeated until the next one is recorded.
type journal struct {
	Staged manifest
	Suffix string // of the saved log
	Phase  int    // the number of completed phases
}

type installer struct {
	Backend
	journal
	rename func(from, to string) error // os.Rename; tests replace it
	step   func()                      // called between changes, where tests crash
}

// Install sets the backend's file and blobs aside as the next Data.fs.trN, and puts the staged data in their place. It
// returns the saved file, or "" if the backend was missing or empty. The backend must be closed. After a crash or an
// error, the backend does not open until Install has been repeated. Without complete staged data, Install does nothing.
func (b Backend) Install(ctx context.Context) (saved string, err error) {
	return (&installer{Backend: b, rename: os.Rename, step: func() {}}).run(ctx)
}

func (in *installer) run(ctx context.Context) (saved string, err error) {
	if last, err := in.Backend.Staged(ctx); last == 0 || err != nil {
		return "", err
	}
	for _, take := range []func() (func(), error){in.lockStaged, in.lockBackend} {
		unlock, err := take()
		if err != nil {
			return "", err
		}
		defer unlock()
	}
	resumed, err := readJSON(in.journalPath(), &in.journal)
	if err == nil && !resumed {
		in.Suffix = in.nextSuffix()
		in.journal.Staged, err = in.completeManifest()
		err = cmp.Or(err, ctx.Err(), in.checkMovable(), in.checkBlobDirUnused())
	}
	if err != nil {
		return "", err
	}
	if in.journal.Staged.Result.Last == 0 {
		return "", nil
	}
	phases := []func() error{in.saveFile, in.saveBlobs, in.redirectNotes, in.installBlobs, in.installFile, in.removeStaged}
	for ; in.Phase < len(phases); in.Phase++ {
		if err = writeJSON(in.journalPath(), in.journal); err == nil {
			in.step()
			err = phases[in.Phase]()
		}
		if err != nil {
			return "", fmt.Errorf("install the restored data as %s: %w", in.Path, err)
		}
		in.step()
	}
	if osfile.Exists(in.savedLogPath()) {
		saved = in.savedLogPath()
	}
	return saved, remove(in.journalPath())
}

// lockBackend takes the backend's lock. A server whose lock file was removed still locks the data file.
func (b Backend) lockBackend() (unlock func(), _ error) {
	if osfile.Exists(b.resolvedPath()) {
		if unlock, err := lock(b.resolvedPath(), b.Path); err == nil {
			unlock()
		} else if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, err
		}
	}
	return lock(b.Path+".lock", b.Path)
}

func (in *installer) savedLogPath() string { return in.Path + in.Suffix }

func (b Backend) hiddenBlobs() string { return savedlog.HiddenBlobs(b.BlobDir) }

// saveFile sets the backend's log aside, with the files that describe it. An empty log is not saved.
func (in *installer) saveFile() error {
	logPath, saved := in.resolvedPath(), in.resolvedPath()+in.Suffix
	switch info, err := os.Stat(logPath); {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case info.Size() > limits.EmptyFileBytes:
		if err := os.Chmod(in.stagedLog(), info.Mode().Perm()|0o600); err != nil && !osfile.IsDenied(err) {
			return err
		}
		if err := cmp.Or(osfile.ChownLike(in.stagedLog(), info), in.move(logPath, saved)); err != nil {
			return err
		}
	}
	// These files describe the old log, and must not be applied to the new one.
	for _, suffix := range append(derivedSuffixes(), ".mending", ".copying", ".filling", ".unswept") {
		for _, path := range []string{in.Path, logPath} {
			if osfile.Exists(saved) {
				if err := in.move(path+suffix, path+in.Suffix+suffix); err != nil {
					return err
				}
			} else if err := remove(path + suffix); err != nil {
				return err
			}
		}
	}
	if err := remove(in.Path + placement.MarkerSuffix); err != nil {
		return err
	}
	if !osfile.Exists(saved) {
		return nil
	}
	if err := symlink(saved, in.savedLogPath()); err != nil {
		return err
	}
	in.step()
	return savedlog.WriteNote(in.savedLogPath(), savedlog.Note{Size: sizeOf(saved)})
}

// saveBlobs sets the backend's blobs aside. It does so even if the data file is missing, because they may be the last
// copy.
func (in *installer) saveBlobs() error {
	names, err := blobEntries(in.BlobDir)
	if err != nil || in.BlobDir == "" {
		return err
	}
	if _, err := os.Stat(in.stagedBlobDir()); err != nil { // the disk may not be mounted after a crash
		return err
	}
	hidden := in.hiddenBlobs() + in.Suffix
	saved := in.savedLogPath() + savedlog.BlobsSuffix
	if osfile.Exists(saved) {
		return savedlog.ProtectBlobs(in.savedLogPath())
	}
	hasBegunSaving := osfile.Exists(hidden) || osfile.Exists(in.savedLogPath())
	hasNoBlobs := !slices.ContainsFunc(names, func(name string) bool { return !accompaniesBlobs(name) })
	if hasNoBlobs && !hasBegunSaving {
		return nil
	}
	if err := in.makeBlobDir(hidden); err != nil {
		return err
	}
	in.step()
	if err := in.moveBlobs(in.BlobDir, hidden); err != nil {
		return err
	}
	err = in.move(hidden, saved)
	if errors.Is(err, syscall.EXDEV) {
		return symlink(hidden, saved)
	}
	if err != nil {
		return err
	}
	return savedlog.ProtectBlobs(in.savedLogPath())
}

// redirectNotes updates the notes of the saved copies of a deleted data file. They name the backend's blob directory,
// whose blobs have just been set aside.
func (in *installer) redirectNotes() error {
	for _, path := range savedlog.List(in.resolvedPath()) {
		if note, _ := savedlog.ReadNote(path); in.BlobDir != "" && note.BlobDir == mounts.Resolve(in.BlobDir) {
			note.BlobDir = mounts.Resolve(in.savedLogPath() + savedlog.BlobsSuffix)
			if err := savedlog.WriteNote(path, note); err != nil {
				return err
			}
		}
	}
	return nil
}

func (in *installer) installBlobs() error { return in.moveBlobs(in.stagedBlobDir(), in.BlobDir) }

func (in *installer) installFile() error {
	if !osfile.Exists(in.stagedLog()) && sizeOf(in.resolvedPath()) != in.journal.Staged.Size {
		return fmt.Errorf("%s is missing", in.stagedLog())
	}
	for _, suffix := range derivedSuffixes() {
		err := in.move(in.stagedLog()+suffix, in.Path+suffix)
		if errors.Is(err, syscall.EXDEV) { // the file lies beside the symbolic link
			if err = copyFile(in.stagedLog()+suffix, in.Path+suffix); err != nil {
				err = remove(in.Path + suffix) // the server builds it again
			}
		}
		if err != nil {
			return err
		}
	}
	// The other backends can end like the restored log and yet differ from it, as after a salvage.
	if marker := in.Path + savedlog.RewrittenSuffix; osfile.Exists(in.stagedLog()) && !osfile.Exists(marker) {
		if err := cmp.Or(os.WriteFile(marker, nil, 0o600), osfile.SyncParent(marker)); err != nil {
			return err
		}
	}
	return in.move(in.stagedLog(), in.resolvedPath())
}

// move durably renames the file from, if that still exists. It refuses to overwrite data, because a program that ignores
// the journal may have written the data since a crash.
func (in *installer) move(from, to string) error {
	if _, err := os.Lstat(from); err == nil {
		if sizeOf(to) > limits.EmptyFileBytes && !slices.Contains(derivedSuffixes(), filepath.Ext(to)) {
			return fmt.Errorf("another program has created %s during the restore: move it away", in.resolvedPath())
		}
		if err := in.rename(from, to); err != nil {
			return err
		}
		in.step()
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(osfile.SyncParent(to), osfile.SyncParent(from))
}

// moveBlobs durably moves the contents of one blob directory to another.
func (in *installer) moveBlobs(from, to string) error {
	names, err := blobEntries(from)
	if err != nil || from == "" {
		return err
	}
	for _, name := range names {
		if err := in.rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
		in.step()
	}
	return errors.Join(osfile.SyncParent(filepath.Join(to, blobdir.Marker)), osfile.SyncParent(filepath.Join(from, blobdir.Marker)))
}

// blobEntries lists the blobs in dir and the markers that describe them. It omits the file with the directory's id, which
// must stay, because the membership record identifies the location by that id (rule S12).
func blobEntries(dir string) (names []string, _ error) {
	if dir == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := e.Name(); strings.HasPrefix(name, "0x") || accompaniesBlobs(name) || transfer.DescribesBlobs(name) {
			names = append(names, name)
		}
	}
	return names, err
}

func accompaniesBlobs(name string) bool {
	return name == blobdir.Marker || name == blobdir.ReleasedSums
}

// checkMovable refuses a backend of which a part is a mount point, which cannot be renamed.
func (b Backend) checkMovable() error {
	for _, path := range []string{b.resolvedPath(), filepath.Join(cmp.Or(b.BlobDir, b.stagingDir()), "0x00")} {
		info, err := os.Lstat(path)
		if err == nil && info.Mode()&fs.ModeSymlink == 0 && mounts.IsListed(path) {
			return location.Refuse("mount the directory that contains it instead", "%s cannot be replaced: it is a mount point", path)
		}
	}
	return nil
}

// CheckOwnBlobDir refuses a backend whose blob directory another storage has open, because a restore would take
// the blobs away from it (rule K10). mayBeOpen means that the backend's own server is running.
func (b Backend) CheckOwnBlobDir(mayBeOpen bool) error {
	if b.BlobDir != "" && presence.HasOtherWriter(b.BlobDir, b.Path, mayBeOpen) {
		return b.refuseSharedBlobDir()
	}
	return nil
}

// checkBlobDirUnused is CheckOwnBlobDir for a closed backend. It also notices a storage that has been opened since the
// preview, or that has the same path in another container.
func (b Backend) checkBlobDirUnused() error {
	if b.BlobDir != "" && presence.HasWriter(b.BlobDir) {
		return b.refuseSharedBlobDir()
	}
	return nil
}

func (b Backend) refuseSharedBlobDir() error {
	return location.Refuse("if this server still runs with other paths, stop it first; otherwise "+presence.Hint(b.BlobDir),
		"another storage has the blob directory %s open, and would lose its blobs", b.BlobDir)
}
