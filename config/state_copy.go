package config

// The leader keeps a copy of each mirror's notes and marks beside its own data files. They can then outlive etcd and
// the state directory, both of which an operator gives up to make a single server of a cluster. Only a first start
// reads the copy; see state_beside.go.

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/mirror/mirrorstate"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// copySuffix is appended to the name of a data file.
	copySuffix = mirrorstate.NotesSuffix
	// rewritingCopy is the log message for a repair.
	rewritingCopy = "rewriting the damaged notes beside a data file"
	// copyPause is the least time between two writes, and copyRetry that after a failure.
	copyPause, copyRetry = time.Second, time.Minute
	// lastCopyTimeout bounds the write at the end of a term, which delays a switchover.
	lastCopyTimeout = 500 * time.Millisecond
)

// dataFiles returns the paths of the writable file backends, by name.
func (m *Mirror) dataFiles() map[string]string {
	paths := make(map[string]string)
	for _, v := range m.Members {
		if f, ok := v.Kind.(*FileStorage); ok && !f.ReadOnly {
			paths[v.Name] = f.Path
		}
	}
	return paths
}

// termStore is the membership store of a real term.
type termStore interface {
	raidstorage.Register
	raidstorage.Termed
	raidstorage.Noter
	raidstorage.Notebook
}

// copyingStore passes calls on to a term's store, and keeps the copies up to date. No call waits for a copy.
type copyingStore struct {
	termStore
	files  map[string]string           // see dataFiles
	disks  map[string]*diskguard.Guard // likewise by backend
	logger *slog.Logger
	wake   chan struct{}
	stop   func()

	mu      sync.Mutex // guards the fields below
	state   dataState
	inSync  []string
	loaded  bool // state has the notes from before this term
	unsaved bool
}

// newCopyingStore returns a store for the mirror m, which has only the backends of this host. The caller must close it.
func newCopyingStore(store termStore, m *Mirror, logger *slog.Logger) *copyingStore {
	s := &copyingStore{termStore: store, files: m.dataFiles(), disks: make(map[string]*diskguard.Guard), logger: logger,
		wake: make(chan struct{}, 1), state: dataState{Notes: make(notes)}}
	for name, path := range s.files {
		s.disks[name] = diskguard.NewSerial(path)
	}
	s.stop = background.Go(context.Background(), s.run)
	return s
}

// CompareAndSet implements [raidstorage.Register]. Each start updates the record, so this causes the first copy.
func (s *copyingStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	err := s.termStore.CompareAndSet(ctx, next)
	if err == nil {
		s.change(func() bool {
			before := s.inSync
			s.inSync = slices.Clone(next.InSync)
			return !slices.Equal(before, s.inSync)
		})
	}
	return err
}

// Reserve implements [raidstorage.Register]. The marks change often and matter little, so they wait for the next write.
func (s *copyingStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	from, err := s.termStore.Reserve(ctx, floor, step)
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.state.Marks = raidstorage.Marks{TID: max(s.state.Marks.TID, from.TID+step.TID), OID: max(s.state.Marks.OID, from.OID+step.OID)}
		s.unsaved = true
	}
	return from, err
}

// WriteNote implements [raidstorage.Notebook]. The copy gets the note even if etcd fails, as it does
// when the other hosts have been stopped first.
func (s *copyingStore) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if slices.Contains(mirrorstate.Notes(mirrorstate.OfData), name) {
		s.change(func() bool {
			s.state.Notes[name] = slices.Clone(note)
			return true
		})
	}
	return s.termStore.WriteNote(ctx, name, note)
}

// change calls edit with mu held, and schedules a write if it returns true.
func (s *copyingStore) change(edit func() bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if edit() {
		s.unsaved = true
		select {
		case s.wake <- struct{}{}:
		default:
		}
	}
}

func (s *copyingStore) run(ctx context.Context) {
	for pause := copyPause; ; _ = backoff.Sleep(ctx, pause) {
		select {
		case <-s.wake:
		case <-time.After(referrersInterval):
			if !s.findDamage(ctx) {
				continue
			}
		case <-ctx.Done():
			return
		}
		err := s.save(ctx)
		if err == nil {
			pause = copyPause
			continue
		}
		if pause != copyRetry && ctx.Err() == nil {
			s.logger.Info("cannot copy the notes to a backend; will retry", "err", err)
		}
		pause = copyRetry
		s.change(func() bool { return true })
	}
}

// findDamage reports whether a copy that save writes is damaged, and then marks the state as unsaved (rule Q14).
func (s *copyingStore) findDamage(ctx context.Context) (found bool) {
	s.mu.Lock()
	inSync := s.inSync
	s.mu.Unlock()
	for _, name := range inSync {
		if path := s.files[name]; path != "" {
			read := func() error { return statefile.Read(path+copySuffix, new(dataState)) }
			if err := s.disks[name].Do(ctx, referrersInterval, read); isDamage(err) {
				s.logger.Warn(rewritingCopy, "path", path+copySuffix, "err", err)
				found = true
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsaved = s.unsaved || found
	return found
}

// isDamage reports whether a read has failed because of the contents of a copy. Wrong permissions may hide an intact one.
func isDamage(err error) bool {
	return errtype.Is[*storage.CorruptError](err) || osfile.IsBadSector(err)
}

// save writes the copies on the backends that are in sync. The disk of another one may be gone, or under repair.
func (s *copyingStore) save(ctx context.Context) (failure error) {
	if err := s.load(ctx); err != nil {
		return err
	}
	s.mu.Lock()
	s.state.Time = time.Now().UTC()
	text, err := statefile.Encode(s.state)
	inSync, unsaved := s.inSync, s.unsaved
	s.unsaved = false
	s.mu.Unlock()
	if err != nil || !unsaved {
		return err
	}
	for _, name := range inSync {
		if path := s.files[name]; path != "" {
			if err := s.disks[name].Do(ctx, diskTimeout, func() error { return writeCopy(path, text) }); err != nil {
				failure = err
			}
		}
	}
	return failure
}

// load adds the notes that this term has not written, once.
func (s *copyingStore) load(ctx context.Context) error {
	s.mu.Lock()
	needless := s.loaded || s.inSync == nil // or the mirror has not opened
	s.mu.Unlock()
	if needless {
		return nil
	}
	stored, err := loadNotes(ctx, s.termStore)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(stored, s.state.Notes)
	s.state.Notes, s.loaded = stored, true
	return nil
}

// writeCopy gives the copy the permissions of the data file, and writes nothing if that is missing.
func writeCopy(path string, text []byte) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if err := osfile.Replace(path+copySuffix, append(slices.Clip(text), '\n')); err != nil {
		return err
	}
	return os.Chmod(path+copySuffix, info.Mode().Perm())
}

// Close writes the last changes. It never fails, because etcd has the original.
func (s *copyingStore) Close() error {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), lastCopyTimeout)
	defer cancel()
	_ = s.save(ctx)
	return nil
}
