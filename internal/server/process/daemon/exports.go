package daemon

// A host exports the backends of the mirrors in effect, and of those that a leader is about to add. A mirror keeps
// the section with which it was first exported.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// exportSet is what a host exports at one time. It is immutable.
type exportSet struct {
	all    *config.Config              // the file of the start, with the sections of the exported mirrors
	byName map[string]*remote.Exporter // by MIRROR/BACKEND

	// These omit the mirrors that are not in effect.
	served   *config.Config
	backends []string // sorted
	guards   map[string]*diskguard.Guard
}

// exports holds the exported backends of a host.
type exports struct {
	current atomic.Pointer[exportSet]

	mu      sync.Mutex           // held while current is replaced; guards the fields below; taken before host.fileMu
	locks   map[string]io.Closer // of the temporary directories, by mirror
	closing map[string]*withdrawal
}

// withdrawal closes the backends of a mirror. No term waits for that, because it saves their indexes.
type withdrawal struct {
	done chan struct{}
	err  error // set before done is closed
}

func (h *host) exported() *exportSet { return h.exports.current.Load() }

func (h *host) exporters() map[string]*remote.Exporter { return h.exported().byName }

// openExports exports the mirrors of the start. The caller must call closeExports if it succeeds.
func (h *host) openExports(ctx context.Context) error {
	e, names := &h.exports, mirrorNames(h.Started)
	e.locks, e.closing = make(map[string]io.Closer), make(map[string]*withdrawal)
	e.current.Store(&exportSet{all: withoutStorages(h.Started, names)})
	if err := h.exportLocked(ctx, h.Started, names); err != nil {
		return err
	}
	e.serveLocked(h.Started)
	return nil
}

func (h *host) closeExports() (err error) {
	e := &h.exports
	e.mu.Lock()
	defer e.mu.Unlock()
	names := mirrorNames(h.exported().all)
	h.withdrawLocked(names)
	for name, w := range e.closing {
		<-w.done
		if slices.Contains(names, name) { // the others were removed earlier
			err = errors.Join(err, w.err)
		}
	}
	return err
}

// exportAddedLocked exports the mirrors of file that are not in effect. It replaces those that an earlier attempt
// has left with another section.
func (h *host) exportAddedLocked(ctx context.Context, file *config.Config) error {
	have := h.exported().all
	wanted := *have
	wanted.Storages = file.Storages
	names := slices.DeleteFunc(mirrorsOnlyIn(file, h.cfg.Load()), func(name string) bool {
		d := storageDiff(have, &wanted, name)
		return d.Mirror == "" && len(d.Fixed) == 0
	})
	if len(names) == 0 {
		return nil
	}
	added := onlyStorages(file, names)
	if standalone := running.Alone(added); len(standalone) > 0 {
		return fmt.Errorf("the state-dir of storage %s has the membership record of a single server; give it a new one", standalone[0].Name)
	}
	if err := h.checkConfiguredMounts(added); err != nil {
		return err
	}
	h.withdrawLocked(names)
	if err := h.exports.awaitClosedLocked(ctx, names); err != nil {
		return err
	}
	return h.exportLocked(ctx, file, names)
}

// exportLocked exports the named mirrors of file, which are not exported yet.
func (h *host) exportLocked(ctx context.Context, file *config.Config, names []string) error {
	added := onlyStorages(file, names)
	next := *h.exported()
	all := *next.all
	all.Storages = slices.Concat(all.Storages, added.Storages)
	exporters, err := running.Export(h.withDisks(ctx), &all, names, h.logger)
	if err != nil {
		return err
	}
	maps.Copy(h.exports.locks, running.LockTempDirs(added))
	maps.Copy(exporters, next.byName)
	next.all, next.byName = &all, exporters
	h.exports.current.Store(&next)
	return nil
}

// serveLocked notes that the mirrors of cfg, which are exported, are those in effect.
func (e *exports) serveLocked(cfg *config.Config) {
	next := *e.current.Load()
	next.served = onlyStorages(next.all, mirrorNames(cfg))
	next.backends = slices.DeleteFunc(slices.Sorted(maps.Keys(next.byName)), func(backend string) bool {
		return mirrorNamed(cfg, mirrorOfBackend(backend)) == nil
	})
	next.guards = fileGuards(next.served)
	e.current.Store(&next)
}

// mirrorOfBackend returns the first part of MIRROR/BACKEND.
func mirrorOfBackend(backend string) string {
	mirror, _, _ := strings.Cut(backend, "/")
	return mirror
}

// withdrawLocked ends the export of the named mirrors, if there is one, and begins to close their backends.
func (h *host) withdrawLocked(names []string) {
	e, next := &h.exports, *h.exported()
	next.all, next.byName = withoutStorages(next.all, names), maps.Clone(next.byName)
	closers := make(map[string][]io.Closer)
	for backend, exporter := range next.byName {
		if mirror := mirrorOfBackend(backend); slices.Contains(names, mirror) {
			closers[mirror] = append(closers[mirror], exporter)
			delete(next.byName, backend)
		}
	}
	e.current.Store(&next)
	for _, name := range names {
		lock := e.locks[name]
		if lock == nil {
			continue
		}
		delete(e.locks, name)
		w := &withdrawal{done: make(chan struct{})}
		e.closing[name] = w
		go func() { // closeExports waits
			defer close(w.done)
			for _, c := range append(closers[name], lock) {
				w.err = errors.Join(w.err, c.Close())
			}
			if w.err != nil {
				h.logger.Warn("unclean shutdown of a mirror", "storage", name, "err", w.err)
			}
		}()
	}
}

// awaitClosedLocked waits until the files of the named mirrors, which have been withdrawn, are free.
func (e *exports) awaitClosedLocked(ctx context.Context, names []string) error {
	ctx, cancel := context.WithTimeout(ctx, stateDirTimeout)
	defer cancel()
	for _, name := range names {
		if w := e.closing[name]; w != nil {
			select {
			case <-w.done:
			case <-ctx.Done():
				return fmt.Errorf("the files of storage %s are still being closed", name)
			}
		}
	}
	return nil
}
