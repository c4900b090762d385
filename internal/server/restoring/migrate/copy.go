package migrate

// The leader keeps a copy of each mirror's notes and marks beside its own data files. They can then outlive etcd and
// the state directory, both of which an operator gives up to make a single server of a cluster. Only a first start
// reads the copy; see beside.go.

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
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// copySuffix is appended to the name of a data file.
	copySuffix = statekinds.NotesSuffix
	// rewritingCopy is the log message for a repair.
	rewritingCopy = "rewriting the damaged notes beside a data file"
	// copyPause is the least time between two writes, and copyRetry that after a failure.
	copyPause, copyRetry = time.Second, time.Minute
	// lastCopyTimeout bounds the write at the end of a term, which delays a switchover.
	lastCopyTimeout = 500 * time.Millisecond
)

// TermStore is the membership store of a cluster's leadership term, with notes and checkpoints.
type TermStore interface {
	raidstorage.Register
	raidstorage.Termed
	raidstorage.Noter
	raidstorage.Notebook
}

// CopyingStore passes calls on to a term's store, and keeps the copies up to date. No call waits for a copy.
type CopyingStore struct {
	TermStore
	files  map[string]string           // the paths of the data files, by backend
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

// NewCopyingStore returns a store for m. The caller must close it.
func NewCopyingStore(store TermStore, m Mirror, logger *slog.Logger) *CopyingStore {
	s := &CopyingStore{TermStore: store, files: make(map[string]string), disks: make(map[string]*diskguard.Guard), logger: logger,
		wake: make(chan struct{}, 1), state: dataState{Notes: make(notes)}}
	for _, f := range m.Files {
		s.files[f.Backend], s.disks[f.Backend] = f.Path, diskguard.NewSerial(f.Path)
	}
	s.stop = background.Go(context.Background(), s.run)
	return s
}

// CompareAndSet implements [raidstorage.Register]. Each start updates the record, so this causes the first copy.
func (s *CopyingStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	err := s.TermStore.CompareAndSet(ctx, next)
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
func (s *CopyingStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	from, err := s.TermStore.Reserve(ctx, floor, step)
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
func (s *CopyingStore) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if slices.Contains(statekinds.Notes(statekinds.OfData), name) {
		s.change(func() bool {
			s.state.Notes[name] = slices.Clone(note)
			return true
		})
	}
	return s.TermStore.WriteNote(ctx, name, note)
}

// change calls edit with mu held, and schedules a write if it returns true.
func (s *CopyingStore) change(edit func() bool) {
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

func (s *CopyingStore) run(ctx context.Context) {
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
func (s *CopyingStore) findDamage(ctx context.Context) (found bool) {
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
func (s *CopyingStore) save(ctx context.Context) (failure error) {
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
			if err := s.disks[name].Do(ctx, limits.DiskTimeout, func() error { return writeCopy(path, text) }); err != nil {
				failure = err
			}
		}
	}
	return failure
}

// load adds the notes that this term has not written, once.
func (s *CopyingStore) load(ctx context.Context) error {
	s.mu.Lock()
	needless := s.loaded || s.inSync == nil // or the mirror has not opened
	s.mu.Unlock()
	if needless {
		return nil
	}
	stored, err := loadNotes(ctx, s.TermStore)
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
func (s *CopyingStore) Close() error {
	s.stop()
	ctx, cancel := context.WithTimeout(context.Background(), lastCopyTimeout)
	defer cancel()
	_ = s.save(ctx)
	return nil
}
