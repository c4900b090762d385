package decision

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
)

const (
	decisionName = "decision.json"
	barrierName  = "barrier.json"
	lockName     = "decision.lock"
	haltName     = "halt.json" // in the state directory of each mirror
	idsName      = "mirrors.json"

	lockTimeout  = 5 * time.Second
	lockInterval = 20 * time.Millisecond
)

// ErrBusy reports that another process is staging data or applying a decision.
var ErrBusy = errors.New("another restore is in progress")

// ErrDamaged reports a file that cannot be parsed.
var ErrDamaged = errors.New("the file is damaged")

// Dir is the state directory of a server or, for halts and ids, of any of its mirrors.
type Dir string

// Load returns the latest decision, or nil.
func (dir Dir) Load() (d *Decision, err error) {
	if err := dir.read(decisionName, &d); err != nil {
		return nil, err
	}
	return d, nil
}

// Save replaces the decision atomically and durably. d may be nil. The caller holds the lock.
func (dir Dir) Save(d *Decision) error { return dir.write(decisionName, d) }

// Barrier returns the barrier of a standalone server. A cluster keeps its own in etcd.
func (dir Dir) Barrier(context.Context) (b Barrier, err error) {
	err = dir.read(barrierName, &b)
	return b, err
}

// SetBarrier replaces the barrier of a standalone server.
func (dir Dir) SetBarrier(_ context.Context, b Barrier) error { return dir.write(barrierName, b) }

// Halt returns what a standalone server has noted about the mirror of dir, or nil.
func (dir Dir) Halt() (h *points.Halt) {
	if dir.read(haltName, &h) != nil {
		return nil
	}
	return h
}

// SetHalt replaces what [Dir.Halt] returns. h may be nil.
func (dir Dir) SetHalt(h *points.Halt) error {
	if h == nil && dir.Halt() == nil {
		return nil
	}
	return dir.write(haltName, h)
}

// MirrorID returns the id with which a standalone server has last opened one of several mirrors, or "".
func (dir Dir) MirrorID(name string) string {
	var ids map[string]string
	if dir.read(idsName, &ids) != nil {
		return ""
	}
	return ids[name]
}

// SetMirrorIDs replaces the ids that [Dir.MirrorID] returns. They are keyed by the mirror's name.
func (dir Dir) SetMirrorIDs(ids map[string]string) error {
	var stored map[string]string
	if dir.read(idsName, &stored) == nil && maps.Equal(stored, ids) {
		return nil
	}
	return dir.write(idsName, ids)
}

// Lock excludes other processes from the decision and from staged data. It waits briefly, and then returns
// [ErrBusy].
func (dir Dir) Lock(ctx context.Context) (io.Closer, error) {
	f, err := os.OpenFile(filepath.Join(string(dir), lockName), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for {
		switch err := osfile.Lock(f); {
		case err == nil:
			return f, nil
		case !errors.Is(err, syscall.EWOULDBLOCK):
			return nil, errors.Join(err, f.Close())
		case backoff.Sleep(ctx, lockInterval) != nil:
			return nil, errors.Join(ErrBusy, f.Close())
		}
	}
}

func (dir Dir) read(name string, into any) error {
	path := filepath.Join(string(dir), name)
	text, err := statefile.ReadFile(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR):
		return nil
	case err != nil:
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w: %v; remove it, and repeat any unfinished restore", path, ErrDamaged, err)
	}
	return nil
}

func (dir Dir) write(name string, value any) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return osfile.Replace(filepath.Join(string(dir), name), append(text, '\n'))
}
