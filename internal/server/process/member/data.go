package member

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
)

// Names in the state directory.
const (
	dataName     = "etcd" // etcd's data directory, which also holds the identity and the certificates
	identityName = "identity.json"
	progressName = "progress.json"
	lockName     = "etcd.lock"
	refoundName  = "etcd.refound" // exists from a use of -refound until a start without it
)

// identity describes the member data. It is written after etcd has created its log, and before any
// other host relies on the member. Data without an identity is therefore never used (rule J2).
type identity struct {
	Store  store  `json:"store"`
	Member uint64 `json:"member"`
	host
	// Retired is set once the member must not start again: it is being replaced, or the host has seen a
	// leader in a store that has replaced Store (rule J4). The host still belongs to Store.
	Retired bool `json:"retired,omitempty"`
	// Reverted is set with Retired if the member has lost its history (rule J10).
	Reverted bool `json:"reverted,omitempty"`
}

// stateDir is the state directory of a host.
type stateDir string

func (d stateDir) path(names ...string) string {
	return filepath.Join(append([]string{string(d)}, names...)...)
}

// identity returns the identity of the member data, or the zero value if there is none.
func (d stateDir) identity() (id identity, err error) {
	path := d.path(dataName, identityName)
	text, err := statefile.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return id, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &id)
	}
	if err == nil && (id.Store.ID == "" || id.Member == 0) {
		err = errors.New("the file is incomplete")
	}
	if err != nil {
		return identity{}, fmt.Errorf("read %s: %w", path, err)
	}
	return id, nil
}

func (d stateDir) hasLog() bool { return wal.Exist(datadir.ToWALDir(d.path(dataName))) }

func (d stateDir) setIdentity(id identity) error {
	text, err := json.Marshal(id)
	if err != nil {
		return err
	}
	return osfile.Replace(d.path(dataName, identityName), text)
}

func (d stateDir) retire() error {
	id, err := d.identity()
	if err != nil || id.Store.ID == "" || id.Retired {
		return err
	}
	id.Retired = true
	return d.setIdentity(id)
}

// reset removes etcd's files from the data directory. If they include a log, it renames them, and returns
// the new path (rule J4). The retired identity stays, so that a failure does not make this host look new.
func (d stateDir) reset() (kept string, err error) {
	dir := d.path(dataName)
	if err := errors.Join(os.MkdirAll(dir, 0o700), d.retire()); err != nil {
		return "", err
	}
	files := datadir.ToMemberDir(dir)
	if d.hasLog() {
		kept = dir + ".old-" + time.Now().UTC().Format("20060102T150405.000")
		err = os.Rename(files, kept)
	} else {
		err = os.RemoveAll(files)
	}
	return kept, errors.Join(err, osfile.SyncParent(files), osfile.SyncParent(dir))
}

// refoundPending reports whether -refound is to take effect, given whether the flag is set.
func (d stateDir) refoundPending(flag bool) (bool, error) {
	path := d.path(refoundName)
	_, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return flag, nil
	case err != nil || flag:
		return false, err
	}
	return false, errors.Join(os.Remove(path), osfile.SyncParent(path))
}

func (d stateDir) endRefound() error { return osfile.Replace(d.path(refoundName), nil) }

// reserveSpace allocates the blocks into which etcd's database will grow, so that the member keeps working
// on a full disk. etcd does the same for its log. The server reports a lack of space.
// The allocation has no effect on a copy-on-write file system.
func (d stateDir) reserveSpace(used int64) {
	if f, err := os.OpenFile(datadir.ToBackendFileName(d.path(dataName)), os.O_WRONLY, 0); err == nil {
		_ = errors.Join(osfile.Allocate(f, used, used+reservedBytes), f.Close())
	}
}
