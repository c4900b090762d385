package transfer

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

// newFile is a FileStorage under construction. It has a temporary name until it is complete, so that
// no server mistakes a part of a database for the whole. Its blobs go directly to their directory,
// which may be a mount point and therefore cannot be renamed.
type newFile struct {
	path     string
	blobDir  string // absolute, or empty
	useUmask bool
	earlier  bool        // the copy ends at a chosen time
	byServer bool        // restore-if-missing makes the copy
	digests  *digestFile // set by open; closed with the partial file
}

func (f newFile) partial() string { return f.path + placement.PartialSuffix }

// blobNote is the file that records the blob directory of the partial file. It distinguishes the
// blobs of an interrupted copy from those of another database.
func (f newFile) blobNote() string { return f.partial() + ".blob-dir" }

// horizonNote is the file that records the pack horizon of the source, if it has one.
func (f newFile) horizonNote() string { return f.partial() + ".horizon" }

// differsNote is the file that marks a partial file whose comparison has failed. It is never resumed.
func (f newFile) differsNote() string { return f.partial() + ".differs" }

// missingNote is the file that lists missing blobs, for records that do not show that they need one.
func (f newFile) missingNote() string { return f.partial() + ".missing" }

// earlierNote is the file that marks a partial file whose copy ends at a chosen time.
func (f newFile) earlierNote() string { return f.partial() + ".at" }

// digestsPath is the path of the [digestFile].
func (f newFile) digestsPath() string { return f.partial() + ".digests" }

// check returns an error if the file cannot be created or resumed without harm to existing data.
func (f newFile) check() error {
	if _, err := os.Stat(filepath.Dir(f.path)); err != nil {
		return err
	}
	if osfile.Exists(f.partial()) {
		if osfile.Exists(f.differsNote()) {
			return refuseResume(restartHint, "%s has failed its comparison with the source", f.partial())
		}
		switch noted, err := os.ReadFile(f.blobNote()); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return err
		case string(noted) == f.blobDir:
			return nil
		default:
			return refuseResume("use the same directory to resume, or remove "+f.partial()+" to start again",
				"the interrupted copy %s has its blobs in %s", f.partial(), noted)
		}
	}
	if used, err := holdsBlobs(f.blobDir); used || err != nil {
		return cmp.Or(err, location.Refuse("existing blobs are never overwritten: specify a new directory, or move this one away",
			"blob directory %s is not empty", f.blobDir))
	}
	return nil
}

// CheckUnused returns an error if blobDir, which may be empty, holds other blobs than those of an
// interrupted copy to path, or if that copy was to end at an earlier time.
func CheckUnused(path, blobDir string) (err error) {
	if f := (newFile{path: path}); osfile.Exists(f.partial()) && osfile.Exists(f.earlierNote()) {
		return location.Refuse("repeat its command to complete it, or remove that file",
			"an unfinished restore to an earlier time has left %s", f.partial())
	}
	if blobDir != "" {
		if blobDir, err = filepath.Abs(blobDir); err != nil {
			return err
		}
	}
	return newFile{path: path, blobDir: blobDir}.check()
}

// open creates or reopens the partial file.
func (f *newFile) open(ctx context.Context) (*filestorage.Storage, error) {
	fresh := !osfile.Exists(f.partial())
	s, err := filestorage.Open(ctx, f.partial(), filestorage.Options{BlobDir: f.blobDir, UseUmask: f.useUmask})
	if err != nil {
		return nil, err
	}
	switch {
	case f.blobDir != "" && (fresh || !osfile.Exists(f.blobNote())):
		err = writeDurably(f.blobNote(), f.blobDir)
	case fresh:
		err = remove(f.blobNote())
	}
	if fresh {
		err = errors.Join(err, remove(f.horizonNote()), remove(f.differsNote()), remove(f.digestsPath()), remove(f.missingNote()))
	}
	if err == nil {
		err = errors.Join(setFlag(f.earlierNote(), f.earlier), setFlag(f.path+placement.AutomaticSuffix, f.byServer))
	}
	if err == nil {
		f.digests = new(digestFile)
		f.digests.file, err = os.OpenFile(f.digestsPath(), os.O_RDWR|os.O_CREATE, 0o600)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// publish gives the closed partial file its final name, unless that name has been taken meanwhile.
func (f newFile) publish() error {
	if osfile.Exists(f.path) {
		return location.Refuse("the complete copy is "+f.partial(), "%s was created by another process during the copy", f.path)
	}
	// The index and the sums go first, so that those of an earlier file never describe this one.
	for _, suffix := range []string{".index", ".sums", blobdir.SumsSuffix} {
		if err := remove(f.path + suffix); err != nil {
			return err
		}
		if err := os.Rename(f.partial()+suffix, f.path+suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := f.mark(); err != nil {
		return err
	}
	err := os.Link(f.partial(), f.path) // unlike a rename, it cannot replace a file
	if err != nil && !errors.Is(err, fs.ErrExist) {
		err = os.Rename(f.partial(), f.path) // the file system has no hard links
	}
	if err == nil {
		err = osfile.SyncParent(f.path)
	}
	if err != nil {
		return err
	}
	return f.discard()
}

// setFlag creates or removes an empty file.
func setFlag(path string, on bool) error {
	if on {
		return writeDurably(path, "")
	}
	return remove(path)
}

// mark writes or removes the marker that keeps a mirror from resyncing the file (rule O4).
func (f newFile) mark() error {
	marker := f.path + placement.MarkerSuffix
	if err := remove(marker); err != nil || !f.earlier {
		return err
	}
	info, err := os.Stat(f.partial())
	if err != nil {
		return err
	}
	if err := writeDurably(marker, placement.Marker(info.Size())); err != nil {
		return err
	}
	return os.Chmod(marker, 0o644) // the server may run as another user
}

// discard removes the closed partial file and the files that accompany it.
func (f newFile) discard() (err error) {
	for _, suffix := range []string{"", ".index", ".sums", blobdir.SumsSuffix, ".blob-dir", ".horizon", ".digests", ".missing", ".at", ".auto", ".lock"} {
		err = errors.Join(err, remove(f.partial()+suffix))
	}
	// Each crash can leave a torn tail, which has since been copied again.
	for n := 0; err == nil && osfile.Exists(f.partial()+".torn"+strconv.Itoa(n)); n++ {
		err = remove(f.partial() + ".torn" + strconv.Itoa(n))
	}
	return errors.Join(err, osfile.SyncParent(f.path))
}

// holdsBlobs reports whether dir has other contents than a blob directory without blobs.
func holdsBlobs(dir string) (bool, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return !strings.HasPrefix(e.Name(), ".") && e.Name() != "tmp" && !portablefs.IsSystemEntry(e.Name())
	}), err
}

func writeDurably(path, text string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Sync(), f.Close(), osfile.SyncParent(path))
}

func remove(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// sameFile reports whether both paths exist and lead to one file or directory.
func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}
