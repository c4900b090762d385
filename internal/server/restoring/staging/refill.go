package staging

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// blockSize is the usual unit in which a file system allocates.
const blockSize = 4096

// Refill is what a restore writes to one backend. Hosts exchange it, so it may only gain fields.
type Refill struct {
	// LastKept is the last transaction that the backend keeps, or 0. The backend saves the rest of its log.
	LastKept storage.TID `json:"kept,omitempty"`
	// Staged means that the backend instead receives a copy beside its files, and saves its files by renaming them.
	Staged bool `json:"staged,omitempty"`
	// Log and Blobs describe the restored transactions after LastKept.
	Log   int64       `json:"log,omitempty"`
	Blobs [][3]uint64 `json:"blobs,omitempty"` // oid, tid and size
}

// Weigh returns a Refill for each tid in kept. It describes a backend that keeps the transactions of source up to that
// tid, and receives the rest up to end.
func Weigh(ctx context.Context, source storage.Storage, end storage.TID, kept []storage.TID) (refills []Refill, _ error) {
	least := end
	for _, tid := range kept {
		least = min(least, tid)
		refills = append(refills, Refill{LastKept: tid})
	}
	if least == end {
		return refills, nil
	}
	var all [][3]uint64
	err := weigh(ctx, source, least+1, end, func(tid storage.TID, bytes int64, blobs map[storage.OID]int64) {
		for oid, size := range blobs {
			all = append(all, [3]uint64{uint64(oid), uint64(tid), uint64(size)})
		}
		for i, r := range refills {
			if tid > r.LastKept {
				refills[i].Log += bytes
			}
		}
	})
	for i, r := range refills {
		if first := slices.IndexFunc(all, func(blob [3]uint64) bool { return storage.TID(blob[1]) > r.LastKept }); first >= 0 {
			refills[i].Blobs = all[first:]
		}
	}
	return refills, err
}

// Disks adds up the space that a restore needs on the file systems of one machine (rule O20).
type Disks struct{ all []*disk }

type disk struct {
	dir     string
	info    fs.FileInfo
	need    int64
	users   []string
	staging bool // data is staged on the disk, so a reserve must remain
}

// Add counts the space that r needs on the backend b. log is the open log of b, or nil. name describes b in the text of a
// shortage.
func (d *Disks) Add(ctx context.Context, name string, b Backend, log storage.Storage, r *Refill) {
	if r.Staged {
		staged := max(sizeOf(b.stagedLog()), sizeOf(b.stagedLog()+placement.PartialSuffix))
		d.add(name, filepath.Dir(b.resolvedPath()), r.Log-staged, true)
		d.add(name, b.BlobDir, b.lackingBytes(ctx, r, []string{b.stagedBlobDir(), b.BlobDir}), true)
		return
	}
	saved := sizeOf(b.Path)
	if r.LastKept != 0 && log != nil {
		saved, _ = logSize(ctx, log, r.LastKept+1, storage.MaxTID) // the resync reports damage
	}
	// The cut frees as much as the saved transactions take, before the new ones arrive.
	d.add(name, filepath.Dir(b.Path), saved, false)
	d.add(name, filepath.Dir(b.resolvedPath()), r.Log-saved, false)
	dirs := append([]string{b.BlobDir}, savedlog.BlobsOf(b.Path, b.BlobDir).From(r.LastKept+1)...)
	d.add(name, b.BlobDir, b.lackingBytes(ctx, r, dirs), false)
}

// lackingBytes returns the space that the blobs of r need. A blob needs none if dirs has a file of its size on the same
// disk, because that file is expected to be hard-linked.
func (b Backend) lackingBytes(ctx context.Context, r *Refill, dirs []string) (bytes int64) {
	home, err := os.Stat(b.BlobDir)
	if err != nil {
		return 0
	}
	objects := make(map[storage.OID]bool)
	for _, blob := range r.Blobs {
		storage.StillOpening(ctx)
		if ctx.Err() != nil {
			break
		}
		oid, size := storage.OID(blob[0]), int64(blob[2])
		path, existing := blobdir.Find(dirs, oid, storage.TID(blob[1]))
		canBeLinked := existing != nil && existing.Size() == size && osfile.SameDevice(existing, home)
		if !canBeLinked {
			bytes += (size + blockSize - 1) / blockSize * blockSize
		}
		isAlreadyStaged := r.Staged && strings.HasPrefix(path, b.stagedBlobDir())
		if !isAlreadyStaged {
			objects[oid] = true
		}
	}
	return bytes + int64(len(objects))*min(home.Size(), blockSize) // each has a directory
}

// add adds need bytes to the disk of dir. It ignores a directory that does not exist, because its disk is unknown.
func (d *Disks) add(user, dir string, need int64, staging bool) {
	info, err := os.Stat(dir)
	if err != nil || need <= 0 {
		return
	}
	i := slices.IndexFunc(d.all, func(v *disk) bool { return osfile.SameDevice(v.info, info) })
	if i < 0 {
		i = len(d.all)
		d.all = append(d.all, &disk{dir: dir, info: info})
	}
	v := d.all[i]
	v.need += need
	v.staging = v.staging || staging
	v.users = slices.Compact(append(v.users, user))
}

// Shortage describes the disks with too little free space, or returns "".
func (d *Disks) Shortage() string { return d.shortage(osfile.DiskSpace) }

func (d *Disks) shortage(space diskSpace) string {
	var short []string
	for _, v := range d.all {
		free, total, err := space(v.dir)
		text := fmt.Sprintf("the restore needs about %s in %s for %s: %s are free",
			plaintext.Size(v.need), v.dir, strings.Join(v.users, " and "), plaintext.Size(free))
		if v.staging {
			free -= reserve(total)
			text = fmt.Sprintf("%s, and %s must remain for the server", text, plaintext.Size(reserve(total)))
		}
		if err == nil && total > 0 && free < v.need {
			short = append(short, text)
		}
	}
	return strings.Join(short, "; ")
}
