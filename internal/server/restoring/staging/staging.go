// Package staging prepares a database beside a file backend, and later puts it in the backend's place.
//
// Staged data lies where a rename can install it, and where a server ignores it:
//
//	Data.fs.staged/             the log; beside the link's target if Data.fs is a symbolic link
//	BLOBS/.raidstorage-staged/  its blobs; the blob directory may be a mount point
//	Data.fs.installing          the journal of an unfinished installation
package staging

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/storage"
)

// Backend is a file backend. BlobDir may be empty.
type Backend struct {
	Path, BlobDir string
	UseUmask      bool
}

// manifest describes complete staged data.
type manifest struct {
	Result transfer.Result
	Digest compare.Digest // of the last transaction
	Size   int64
	// PartialJobKey has the source and the blob options of the job that staged the data. It is set only if blobs may be
	// missing, and then only a job with the same key reuses the data.
	PartialJobKey string `json:"Lacks"`
}

// resolvedPath returns the path of the data file after following symbolic links. The file need not exist.
func (b Backend) resolvedPath() string {
	const maxLinks = 40
	path := b.Path
	for range maxLinks {
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(mounts.Resolve(filepath.Dir(path)), target)
		}
		path = target
	}
	return path
}

func (b Backend) stagingDir() string   { return b.resolvedPath() + ".staged" }
func (b Backend) stagedLog() string    { return filepath.Join(b.stagingDir(), "log", "Data.fs") }
func (b Backend) manifestPath() string { return filepath.Join(b.stagingDir(), "complete") }
func (b Backend) journalPath() string  { return b.Path + savedlog.InstallingSuffix }

func (b Backend) stagedBlobDir() string {
	if b.BlobDir == "" {
		return ""
	}
	return filepath.Join(b.BlobDir, ".raidstorage-staged")
}

// lacksStagedBlobDir reports whether the backend has a blob directory, and the staging area has none.
func (b Backend) lacksStagedBlobDir() bool {
	return b.BlobDir != "" && !osfile.Exists(b.stagedBlobDir())
}

// Location returns the location of the staged data.
func (b Backend) Location() location.Location {
	return location.Location{Kind: location.File, Target: b.stagedLog(), Options: location.Options{BlobDir: b.stagedBlobDir()}}
}

// NextSavedLogPath returns the file in which the history of the backend is saved when it is next replaced.
func (b Backend) NextSavedLogPath() string { return b.Path + b.nextSuffix() }

func (b Backend) nextSuffix() string {
	return savedlog.NextSuffix(b.Path, b.resolvedPath(), b.hiddenBlobs())
}

// Stage copies job.Source, up to the transaction job.At, into the staging area. The backend may be in use, missing or
// damaged. Stage resumes or reuses staged data of the same source and history, and replaces any other staged data. It
// refuses to fill a disk. The callbacks of job may be nil.
func (b Backend) Stage(ctx context.Context, job transfer.Job) (transfer.Result, error) {
	return b.stage(ctx, job, osfile.DiskSpace)
}

func (b Backend) stage(ctx context.Context, job transfer.Job, space diskSpace) (transfer.Result, error) {
	if err := b.makeDirs(); err != nil {
		return transfer.Result{}, err
	}
	unlock, err := b.lockStaged()
	if err != nil {
		return transfer.Result{}, err
	}
	defer unlock()
	job = b.withStagingDest(job)
	check := &location.Check{Donors: job.Donors}
	defer check.Close()
	source, err := job.Source.OpenSource(ctx, archive.Target{At: job.At.Last(), AllowMissingBlobs: job.AllowMissingBlobs}, check)
	if err != nil {
		return transfer.Result{}, err
	}
	defer source.Close()
	digest, found, err := compare.DigestAt(ctx, source, job.At.Last())
	if err != nil {
		return transfer.Result{}, err
	}
	if !found || job.At.Last() == 0 {
		return transfer.Result{}, location.Refuse("", "%v has no transaction %v", job.Source, job.At.Last())
	}
	if err := b.clearOtherSource(job, source); err != nil {
		return transfer.Result{}, err
	}
	jobKey := fmt.Sprint(job.Source, job.Source.BlobDir, job.NoBlobs, job.AllowMissingBlobs)
	existing, err := b.completeManifest()
	if err != nil {
		return transfer.Result{}, err
	}
	hasSameEnd := existing.Digest == digest
	hasWantedBlobs := existing.PartialJobKey == "" || existing.PartialJobKey == jobKey
	if hasSameEnd && hasWantedBlobs {
		// Damaged data is copied again, unless its installation has begun.
		if !existing.Result.Damaged() || b.Installing() {
			return existing.Result, nil
		}
	}
	if b.Installing() {
		return transfer.Result{}, b.errInstalling()
	}
	hasPartialLog := osfile.Exists(b.stagedLog()+placement.PartialSuffix) && !osfile.Exists(b.stagedLog())
	resume := hasPartialLog && !b.lacksStagedBlobDir()
	result, err := b.copy(ctx, job, source, space, resume)
	if resume && transfer.MustRestart(job, err) {
		resume = false
		result, err = b.copy(ctx, job, source, space, resume)
	}
	if err != nil {
		return result, err
	}
	m := manifest{Result: result, Digest: digest, Size: sizeOf(b.stagedLog())}
	if job.NoBlobs || result.MissingBlobs > 0 || result.BlobsUnknown {
		m.PartialJobKey = jobKey
	}
	if result.Last != job.At.Last() {
		return result, location.Refuse("repeat the command", "%v lost transaction %v during the copy", job.Source, job.At.Last())
	}
	return result, writeJSON(b.manifestPath(), m)
}

// clearOtherSource removes data that was staged from another source, with another BaseBefore, or with another choice of
// blobs. Such data can end with the same transaction, and yet have other blobs, or lack objects (rule O13).
func (b Backend) clearOtherSource(job transfer.Job, log storage.Storage) error {
	source := job.Source
	keyPath := filepath.Join(b.stagingDir(), "source")
	wantedKey := fmt.Sprintln(source, source.BlobDir, source.BaseBefore)
	if a, ok := log.(*location.Archived); ok {
		wantedKey += generations.OfPoint(a.Point).Blobs
	}
	if job.ChooseBlob != nil {
		wantedKey += "chosen blobs"
	}
	var stagedKey string
	_, err := readJSON(keyPath, &stagedKey)
	isSameSource := err == nil && stagedKey == wantedKey
	if isSameSource || b.Installing() {
		return nil
	}
	if err := b.clear(); err != nil {
		return err
	}
	return writeJSON(keyPath, wantedKey)
}

// withStagingDest returns job with the staging area as its destination.
func (b Backend) withStagingDest(job transfer.Job) transfer.Job {
	job.Dest = b.Location()
	job.NewFile = true
	job.Follow = false
	job.UseUmask = b.UseUmask
	job.Staging = true
	isUnused, err := blobdir.IsNew(b.BlobDir)
	hasUsedBlobDir := b.BlobDir != "" && err == nil && !isUnused
	if hasUsedBlobDir && !job.NoBlobs {
		job.ReuseBlobs = cmp.Or(job.ReuseBlobs, b.BlobDir)
	}
	job.Source.TempDir = cmp.Or(job.Source.TempDir, b.stagingDir())
	if job.Progress == nil {
		job.Progress = func(transfer.Result) {}
	}
	if job.MissingBlob == nil {
		job.MissingBlob = func(storage.OID, storage.TID) {}
	}
	if job.Warn == nil {
		job.Warn = func(string) {}
	}
	return job
}

// makeDirs creates the missing directories of the backend, and the staging directory. Staging does not make a lost blob
// directory look intact to a server, because a blob directory with only hidden files still counts as missing.
func (b Backend) makeDirs() error {
	dirs := []string{filepath.Dir(b.resolvedPath())}
	mode := fs.FileMode(0o700)
	if b.BlobDir != "" {
		dirs = append(dirs, b.BlobDir)
	}
	if b.UseUmask {
		mode = 0o777
	}
	if point := mounts.Missing(mounts.Configured(), dirs); point != "" {
		blobOrLogDir := dirs[len(dirs)-1]
		backendExists := osfile.Exists(b.resolvedPath()) && osfile.Exists(blobOrLogDir)
		if !backendExists {
			return location.Refuse("mount it, or remove it from that file", "nothing is mounted at %s, which /etc/fstab lists", point)
		}
	}
	if err := makeDir(dirs[0], mode&0o770); err != nil { // no access for others: the lost directory may have been the only protection
		return err
	}
	for _, dir := range append(dirs[1:], b.stagingDir()) {
		if err := makeDir(dir, mode); err != nil {
			return err
		}
	}
	return b.checkMovable()
}

// reset leaves an empty staging area. The staged blob directory gets the permissions and the layout of the backend's,
// because clients that share the blob directory depend on both.
func (b Backend) reset() error {
	if err := b.clear(); err != nil {
		return err
	}
	if err := makeDir(filepath.Dir(b.stagedLog()), 0o700); err != nil {
		return err
	}
	if b.BlobDir == "" {
		return nil
	}
	if err := b.makeBlobDir(b.stagedBlobDir()); err != nil {
		return err
	}
	if layout, marked, _ := blobdir.LayoutOf(b.BlobDir); marked && layout == blobdir.Lawn {
		return copyFile(filepath.Join(b.BlobDir, blobdir.Marker), filepath.Join(b.stagedBlobDir(), blobdir.Marker))
	}
	return nil
}

// clear removes the staged data. The manifest and the partial log go first, so that an interrupted removal leaves nothing
// that looks complete or resumable.
func (b Backend) clear() error {
	partialLog := b.stagedLog() + placement.PartialSuffix
	for _, path := range []string{b.manifestPath(), partialLog, filepath.Dir(b.stagedLog()), b.stagedBlobDir()} {
		if err := remove(path); err != nil {
			return err
		}
	}
	return nil
}

// Staged returns the last transaction of complete staged data, also while its installation is
// unfinished. It returns 0 if there is none.
func (b Backend) Staged(context.Context) (storage.TID, error) {
	m, err := b.completeManifest()
	return m.Result.Last, err
}

// Installing reports whether an installation is unfinished. The backend does not open until
// [Backend.Install] has completed it.
func (b Backend) Installing() bool { return osfile.Exists(b.journalPath()) }

// completeManifest returns the manifest of the staged data, or the zero value if the data is incomplete. During an
// installation, the manifest comes from the journal.
func (b Backend) completeManifest() (manifest, error) {
	var j journal
	if found, err := readJSON(b.journalPath(), &j); found || err != nil {
		return j.Staged, err
	}
	var m manifest
	if _, err := readJSON(b.manifestPath(), &m); err != nil {
		return manifest{}, err
	}
	if sizeOf(b.stagedLog()) != m.Size || b.lacksStagedBlobDir() {
		return manifest{}, nil
	}
	return m, nil
}

// Discard removes the staged data. It refuses while an installation is unfinished.
func (b Backend) Discard() error {
	unlock, err := b.lockStaged()
	if err != nil {
		return err
	}
	defer unlock()
	if b.Installing() {
		return b.errInstalling()
	}
	return b.removeStaged()
}

// removeStaged removes the staging area, whose lock the caller holds. NFS and FUSE keep the open lock file under a
// hidden name, so there the directory lasts until the lock is released.
func (b Backend) removeStaged() error {
	if err := b.clear(); err != nil {
		return err
	}
	return osfile.IgnoreKeptOpen(remove(b.stagingDir()))
}

func (b Backend) errInstalling() error {
	return location.Refuse("start the server, which completes it", "an earlier restore has not finished replacing %s", b.Path)
}

// lockStaged excludes other users of the staging area, if it exists.
func (b Backend) lockStaged() (unlock func(), _ error) {
	if !osfile.Exists(b.stagingDir()) {
		return func() {}, nil
	}
	release, err := lock(filepath.Join(b.stagingDir(), "lock"), b.Path)
	if errtype.Is[*filestorage.LockedError](err) {
		err = location.Refuse("wait until it has ended", "another restore is using %s", b.stagingDir())
	}
	if err != nil {
		return nil, err
	}
	return func() {
		release()
		_ = syscall.Rmdir(b.stagingDir()) // succeeds only if removeStaged has emptied it
	}, nil
}

func writeJSON(path string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return osfile.Replace(path, text)
}

func readJSON(path string, v any) (found bool, _ error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		if err = json.Unmarshal(text, v); err != nil {
			err = fmt.Errorf("read %s: %w", path, err)
		}
	}
	return true, err
}
