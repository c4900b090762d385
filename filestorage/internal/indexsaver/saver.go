// Package indexsaver decides when the index of a FileStorage is written, and writes it. The block sums
// of the log are saved and removed with it.
//
// The index is written:
//
//   - in the background, when enough has been committed; see [Config.After] and [Saver.Start]
//   - by [Saver.Save], when the storage opens without a usable index, and when it closes with an outdated one
//   - by [Saver.Stage], for the file that a pack writes
//
// Commits and reads continue during a background save. It writes a [Snapshot] with two properties:
//
//   - X1: The snapshot has the objects exactly as they were at one log position, which the file
//     records. An entry of a later transaction would be wrong, although Open scans the log from that
//     position: a deferred transaction can be lost in a crash, and another one written in its place.
//     Python rejects such a file too.
//   - X2: Everything before that position is durable. A crash therefore cannot leave the log shorter
//     than the index.
//
// The file is written under a temporary name, fsynced and renamed. A crash leaves the old or the
// new file, and both are valid:
//
//   - X3: An index file stays valid until data before its position is truncated or moved. That happens
//     only within [Saver.Invalidate], which removes the file first. A save holds the same lock while it
//     checks for such a change and renames, so a stale index never appears afterwards.
//
// Failures in the background are only logged, because they merely slow down the next open.
package indexsaver

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/storage"
)

// Suffixes of the index files.
const (
	Suffix       = ".index"
	TempSuffix   = ".index.index_tmp" // the name that Python uses
	StagedSuffix = ".pack.index"

	SumsSuffix       = ".sums"
	SumsTempSuffix   = ".sums.tmp"
	SumsAloneSuffix  = ".sums.new"
	SumsStagedSuffix = ".pack.sums"
)

const (
	// DefaultAfter bounds the bytes that Open scans after a crash, unless the index file itself is larger.
	DefaultAfter = 64 << 20
	// afterTransactions is the number of transactions that trigger a save, provided that they are
	// larger than the index file.
	afterTransactions = 10_000
	// bulkFactor is how many times the size of the index file a copy appends between two saves. They
	// would otherwise take half of the disk's bandwidth.
	bulkFactor = 64
	// MinPeriod and periodicRate, in bytes per second, limit the periodic saves.
	MinPeriod    = 10 * time.Second
	periodicRate = 32 << 10
)

// Config is all that a saver knows of its storage.
type Config struct {
	Path string // of the data file
	Log  *slog.Logger
	Sync bool
	// After is the number of committed bytes that starts a background save. Zero means DefaultAfter or
	// 10,000 transactions, but at least the size of the index. A negative value disables these saves.
	After int64
	// Snapshot takes a snapshot for a background save. There is at most one at a time.
	Snapshot func() (_ Snapshot, release func(), _ error)
}

// Snapshot is the index as of one position of the log.
type Snapshot struct {
	End int64
	// Write and Sums write the two files. One that is nil leaves its file unchanged.
	Write, Sums func(io.Writer) error
	// Stale, if not nil, returns an error once the snapshot no longer describes the log.
	Stale func() error
}

// Progress describes the published part of the log.
type Progress struct {
	End  int64
	Size int64 // about the number of bytes that a save writes
	Bulk bool  // whether a copy is being appended
}

// Saver owns the index file. It acquires snapshotting or saving, renaming and mu in that order, and calls nothing while it holds mu.
type Saver struct {
	FS vfs.FS // tests replace it

	cfg  Config
	due  chan struct{} // wakes the goroutine; closed by Stop
	loop sync.WaitGroup

	snapshotting chan struct{} // lock held while there is a snapshot
	saving       chan struct{} // lock held by SaveSums
	renaming     chan struct{} // lock held while the index file is replaced or removed

	// Only the running pack uses these.
	staged  Snapshot
	removed *os.File // see HoldOpen

	mu           sync.Mutex // guards the fields below
	enabled      bool       // whether the index is saved in the background
	periodic     bool
	running      bool // whether the goroutine was started
	log          Progress
	savedEnd     int64
	attemptedEnd int64       // position of the last attempt
	unsaved      int         // transactions published since that attempt
	period       *time.Timer // runs from the first growth after that attempt
	periodEnded  bool
}

// New returns a saver that saves nothing by itself until Start.
func New(cfg Config) *Saver {
	return &Saver{
		FS: vfs.OS(cfg.Path), cfg: cfg, due: make(chan struct{}, 1),
		snapshotting: make(chan struct{}, 1), saving: make(chan struct{}, 1), renaming: make(chan struct{}, 1),
	}
}

// Start enables background saves. After a crash, one may be due at once. With periodic, even a little growth is
// saved after some time, because a crash loses the unsaved sums.
func (s *Saver) Start(log Progress, periodic bool) {
	s.update(func() { s.enabled, s.periodic, s.log = s.cfg.After >= 0, periodic, log })
}

// Stop ends the background saves, and waits for the one in progress.
func (s *Saver) Stop() {
	s.update(func() { s.enabled = false; s.resetPeriodLocked() })
	close(s.due)
	s.loop.Wait()
}

// Published reports n new transactions.
func (s *Saver) Published(n int, log Progress) {
	s.update(func() { s.log, s.unsaved = log, s.unsaved+n })
}

// Outdate reports that the index file lacks something other than transactions.
func (s *Saver) Outdate() {
	s.update(func() { s.savedEnd, s.attemptedEnd, s.unsaved = 0, 0, afterTransactions })
}

// SetSaved reports that the index file covers the log up to end.
func (s *Saver) SetSaved(end int64) { s.update(func() { s.savedEnd = end }) }

// Saved returns the position that the index file covers, or 0 if there is no current one.
func (s *Saver) Saved() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.savedEnd
}

// update calls change under mu, and wakes the goroutine if a save is then due.
func (s *Saver) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	if unsaved := s.log.End > max(s.savedEnd, s.attemptedEnd); unsaved && s.periodic && s.enabled && s.period == nil {
		period := max(MinPeriod, time.Duration(s.log.Size/periodicRate)*time.Second)
		s.period = time.AfterFunc(period, func() { s.update(func() { s.periodEnded = true }) })
	}
	if !s.dueLocked() {
		return
	}
	if !s.running {
		s.running = true
		s.loop.Go(s.run) // Stop waits
	}
	select {
	case s.due <- struct{}{}:
	default: // already requested
	}
}

func (s *Saver) resetPeriodLocked() {
	if s.period != nil {
		s.period.Stop()
	}
	s.period, s.periodEnded = nil, false
}

func (s *Saver) dueLocked() bool {
	grown, least := s.log.End-max(s.savedEnd, s.attemptedEnd), s.log.Size
	switch {
	case !s.enabled:
		return false
	case s.periodEnded && grown > 0:
		return true
	case s.cfg.After > 0:
		return grown >= s.cfg.After
	case s.log.Bulk:
		least *= bulkFactor
	}
	return (grown >= DefaultAfter || s.unsaved >= afterTransactions) && grown >= least
}

func (s *Saver) run() {
	for range s.due {
		s.mu.Lock()
		due := s.dueLocked() // the previous save may have answered the request
		s.mu.Unlock()
		if !due {
			continue
		}
		end, err := s.SaveSnapshot()
		if err == nil {
			s.cfg.Log.Debug("saved the index", "backend", s.cfg.Path, "offset", end)
		} else if !errors.Is(err, storage.ErrClosed) {
			s.cfg.Log.Warn("failed to save the index", "backend", s.cfg.Path, "err", err)
		}
	}
}

// SaveSnapshot makes one background save, and returns the position that it covers.
func (s *Saver) SaveSnapshot() (int64, error) { return s.saveSnapshot(func() {}) }

// SaveNow saves the index, even if the file seems current. It calls progress after each write, and must end before Stop.
func (s *Saver) SaveNow(progress func()) error {
	_, err := s.saveSnapshot(progress)
	return err
}

type progressWriter struct {
	io.Writer
	progress func()
}

func (w progressWriter) Write(b []byte) (int, error) {
	defer w.progress()
	return w.Writer.Write(b)
}

func (s *Saver) saveSnapshot(progress func()) (int64, error) {
	s.snapshotting <- struct{}{}
	defer func() { <-s.snapshotting }()
	snap, release, err := s.cfg.Snapshot()
	if err != nil {
		return 0, err
	}
	defer release()
	if write := snap.Write; write != nil {
		snap.Write = func(w io.Writer) error { return write(progressWriter{w, progress}) }
	}
	s.update(func() {
		s.attemptedEnd, s.unsaved = min(snap.End, s.log.End), 0 // the log may have shrunk since
		s.resetPeriodLocked()
	})
	return snap.End, s.Save(snap)
}

// Save replaces the files. No background save may be running.
func (s *Saver) Save(snap Snapshot) error {
	return s.save(snap, SumsTempSuffix)
}

// SaveSums replaces only the sums. It does not wait for a background save, which may then install older ones.
func (s *Saver) SaveSums(write func(io.Writer) error, stale func() error) error {
	s.saving <- struct{}{}
	defer func() { <-s.saving }()
	return s.save(Snapshot{Sums: write, Stale: stale}, SumsAloneSuffix)
}

func (s *Saver) save(snap Snapshot, sums string) error {
	err := s.write(context.Background(), nil, snap, TempSuffix, sums)
	if err == nil {
		err = s.installUnlessStale(snap, sums)
	}
	switch {
	case err == nil:
		return nil
	case snap.Write == nil:
		return errors.Join(err, vfs.RemoveIfExists(s.FS, s.cfg.Path+sums))
	}
	return errors.Join(err, s.remove(TempSuffix, sums))
}

func (s *Saver) write(ctx context.Context, disk *turns.Disk, snap Snapshot, index, sums string) (err error) {
	if snap.Write != nil {
		err = vfs.WriteFileInTurns(ctx, disk, s.FS, s.cfg.Path+index, s.cfg.Sync, snap.Write)
	}
	if snap.Sums != nil && err == nil {
		err = vfs.WriteFileInTurns(ctx, disk, s.FS, s.cfg.Path+sums, s.cfg.Sync, snap.Sums)
	}
	return err
}

func (s *Saver) remove(index, sums string) error {
	return errors.Join(vfs.RemoveIfExists(s.FS, s.cfg.Path+index), vfs.RemoveIfExists(s.FS, s.cfg.Path+sums))
}

func (s *Saver) installUnlessStale(snap Snapshot, sums string) error {
	s.renaming <- struct{}{}
	defer func() { <-s.renaming }()
	if snap.Stale != nil {
		if err := snap.Stale(); err != nil {
			return err
		}
	}
	return s.install(snap, TempSuffix, sums)
}

// install renames the sums first, because Open extends them only over what the index does not cover.
func (s *Saver) install(snap Snapshot, index, sums string) (err error) {
	if snap.Sums != nil {
		err = s.FS.Rename(s.cfg.Path+sums, s.cfg.Path+SumsSuffix)
	}
	if snap.Write == nil || err != nil {
		return err
	}
	if err = s.FS.Rename(s.cfg.Path+index, s.cfg.Path+Suffix); err == nil {
		s.SetSaved(snap.End)
	}
	return err
}

// Invalidate removes the index file, and lets no save complete until done is called (rule X3). In between,
// the caller syncs the directory, and then makes the snapshots stale.
func (s *Saver) Invalidate() (done func(), err error) {
	s.renaming <- struct{}{}
	if err := s.remove(Suffix, SumsSuffix); err != nil {
		<-s.renaming
		return nil, err
	}
	s.update(func() { s.savedEnd, s.attemptedEnd, s.log.End = 0, 0, 0 })
	return func() { <-s.renaming }, nil
}

// Stage writes the index of a packed file that has not replaced the log yet, as the job of ctx on disk. The caller ends
// with Unstage.
func (s *Saver) Stage(ctx context.Context, disk *turns.Disk, snap Snapshot) error {
	s.staged = snap
	return s.write(ctx, disk, snap, StagedSuffix, SumsStagedSuffix)
}

// HoldOpen keeps the index file open until Unstage, so that Invalidate does not wait for its space to be freed.
func (s *Saver) HoldOpen() {
	if info, err := os.Lstat(s.cfg.Path + Suffix); err == nil && info.Mode().IsRegular() {
		s.removed, _ = portablefs.Open(s.cfg.Path + Suffix) // optional
	}
}

// InstallStaged makes the staged index the index file, before the function of Invalidate is called.
func (s *Saver) InstallStaged() {
	if err := s.install(s.staged, StagedSuffix, SumsStagedSuffix); err != nil {
		s.cfg.Log.Warn("failed to save the index", "backend", s.cfg.Path, "err", err)
	}
}

// Unstage removes the staged index, if there is one.
func (s *Saver) Unstage() error {
	if s.removed != nil {
		_ = s.removed.Close() // not used
		s.removed = nil
	}
	s.staged = Snapshot{}
	return s.remove(StagedSuffix, SumsStagedSuffix)
}
