package monitor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Room is the disk usage of a backend, as last reported by its storage.
type Room struct {
	storage.Room
	// Low is the low disk space warning, or empty if there is enough space.
	Low string
}

// Size returns the size of the records plus that of the blobs, if they have been measured. It
// returns -1 if the size of the records is unknown.
func (r Room) Size() int64 {
	if r.Data < 0 {
		return -1
	}
	return r.Data + max(0, r.Blobs)
}

// diskState caches the disk usage of a backend, so that no caller waits for a disk. At most one
// query of each kind is in progress.
type diskState struct {
	last      Room
	querying  bool // a query for free space is in progress
	counting  bool // the blobs are being counted
	requery   bool // the backend has changed since the current query started
	inodesLow bool // WarningInodesLow is raised
	nextCount time.Time
	abandoned *int // number of hung queries to the backend's previous storages

	counted   time.Time     // when the last count ended; zero if it failed
	countTook time.Duration // its duration
}

// maxAbandoned bounds diskState.abandoned, because each hung query may hold a thread.
const maxAbandoned = 8

// Room returns the last known disk usage of a backend. It does not block. A nil Monitor reports all
// sizes as unknown.
func (m *Monitor) Room(backend string) Room {
	if m == nil {
		return unknownUsage()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := m.disks[backend]; r != nil {
		return r.last
	}
	return unknownUsage()
}

func unknownUsage() Room {
	return Room{Room: storage.Room{Data: -1, Blobs: -1, Free: -1, Disk: -1}}
}

// queryAll starts queries for all backends, and forgets those that were removed.
func (m *Monitor) queryAll() {
	present := make(map[string]bool)
	for _, b := range m.cfg.Mirror.Status().Backends {
		present[b.Name] = true
		m.query(b.Name)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.disks, func(name string, r *diskState) bool { return !present[name] && !r.querying && !r.counting })
}

func (m *Monitor) diskLocked(name string) *diskState {
	if m.disks[name] == nil {
		m.disks[name] = &diskState{last: unknownUsage(), abandoned: new(int)}
	}
	return m.disks[name]
}

// query starts the queries for one backend that are due and not in progress.
func (m *Monitor) query(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.diskLocked(name)
	if m.ctx.Err() != nil {
		return
	}
	if r.querying {
		r.requery = true
	} else {
		r.querying, r.requery = true, false
		go m.queryFree(name, r)
	}
	if !r.counting && !time.Now().Before(r.nextCount) {
		r.counting = true
		go m.countBlobs(name, r)
	}
}

// abandonQueries allows new queries for a backend although some are in progress. The backend may
// have a new storage, while those queries hang on the old disk.
func (m *Monitor) abandonQueries(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.disks[name]
	if r == nil || !r.querying && !r.counting || *r.abandoned >= maxAbandoned {
		return
	}
	if r.querying {
		*r.abandoned++
	}
	if r.counting {
		*r.abandoned++
	}
	m.disks[name] = &diskState{last: r.last, inodesLow: r.inodesLow, abandoned: r.abandoned}
}

// queryEndedLocked accounts for the end of a query that may have been abandoned.
func (m *Monitor) queryEndedLocked(name string, r *diskState) {
	if m.disks[name] != r {
		*r.abandoned--
	}
}

// recountBlobs makes the next query count the blobs of a backend, or of all backends if the name is
// empty.
func (m *Monitor) recountBlobs(backend string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, r := range m.disks {
		if backend == "" || backend == name {
			r.nextCount = time.Time{}
		}
	}
}

// queryFree measures free space. It runs in its own goroutine, because it may hang.
func (m *Monitor) queryFree(name string, r *diskState) {
	for {
		now, err := m.cfg.Mirror.AskRoom(m.ctx, name, false)
		if err == nil {
			m.recordUsage(name, r, now)
		}
		m.mu.Lock()
		again := r.requery && m.ctx.Err() == nil
		r.requery, r.querying = false, again
		if !again {
			m.queryEndedLocked(name, r)
		}
		m.mu.Unlock()
		if !again {
			m.signalQueryDone()
			return
		}
	}
}

// countBlobs measures the size of the blobs, and schedules the next count.
func (m *Monitor) countBlobs(name string, r *diskState) {
	start := time.Now()
	now, err := m.cfg.Mirror.AskRoom(m.ctx, name, true)
	if err != nil && !errors.Is(err, storage.ErrClosed) && m.ctx.Err() == nil {
		m.cfg.Logger.Warn("measuring blob size failed", "backend", name, "err", err)
	}
	m.mu.Lock()
	r.counting, r.counted, r.countTook = false, time.Time{}, time.Since(start)
	if err == nil {
		r.last.Blobs = now.Blobs // the other figures are stale by now
		r.counted = time.Now()
	}
	if !errors.Is(err, storage.ErrClosed) { // ErrClosed: the backend was not open yet, so retry soon
		r.nextCount = time.Now().Add(max(m.cfg.BlobInterval, 10*r.countTook))
	}
	m.queryEndedLocked(name, r)
	m.mu.Unlock()
	m.signalQueryDone()
}

// recordUsage stores a measurement, and raises or clears the mirror's warnings.
func (m *Monitor) recordUsage(name string, r *diskState, now storage.Room) {
	m.mu.Lock()
	if m.disks[name] != r { // the measurement is of a previous storage
		m.mu.Unlock()
		return
	}
	if now.Blobs < 0 {
		now.Blobs = r.last.Blobs // keep the last count
	}
	was := r.last.Low != ""
	r.last = Room{Room: now}
	low := m.isLowLocked(now, was)
	text := fmt.Sprintf("%s of %s are free at %s", plaintext.Size(now.Free), plaintext.Size(now.Disk), now.Path)
	if now.Free < 0 {
		text = "free space is no longer known"
	}
	if low {
		text = "only " + text
		r.last.Low = text
	}
	inodesLow := m.inodesLowLocked(now, r.inodesLow)
	r.inodesLow = inodesLow
	m.mu.Unlock()
	if low != was {
		m.cfg.Mirror.TellRoom(name, low, text)
	} else if low { // keep the figure current
		m.cfg.Mirror.SetWarning(raidstorage.Warning{Kind: raidstorage.WarningDiskLow, Backend: name, Message: text})
	}
	m.reportInodes(name, now, inodesLow)
}

// maxDefaultLeastFree caps the default of Config.LeastFree for large disks.
const maxDefaultLeastFree = 10_000_000_000

// isLowLocked reports whether free space is below the threshold. A disk that was low must exceed
// the threshold by a tenth, so that a disk at the limit does not cause repeated alerts.
func (m *Monitor) isLowLocked(r storage.Room, was bool) bool {
	threshold := cmp.Or(m.leastFree, min(r.Disk/10, maxDefaultLeastFree))
	if was {
		threshold += threshold / 10
	}
	return threshold > 0 && r.Free >= 0 && r.Free < threshold
}

func (m *Monitor) signalQueryDone() {
	m.queryEnded.Broadcast()
	select {
	case m.queryDone <- struct{}{}:
	default:
	}
}

// querying reports whether any query is in progress.
func (m *Monitor) querying() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range m.disks {
		if r.querying || r.counting {
			return true
		}
	}
	return false
}

// WarningInodesLow is the kind of the warning that a backend's file system is running out of inodes.
const WarningInodesLow = "inodes-low"

// maxInodeReserve caps the threshold, which is otherwise a tenth of all inodes.
const maxInodeReserve = 100_000

// inodesLowLocked reports whether r has too few free inodes, with the same hysteresis as isLowLocked.
func (m *Monitor) inodesLowLocked(r storage.Room, was bool) bool {
	threshold := min(r.Inodes/10, maxInodeReserve)
	if was {
		threshold += threshold / 10
	}
	return m.leastFree >= 0 && r.FreeInodes < threshold
}

// reportInodes raises, updates or clears a backend's inode warning.
func (m *Monitor) reportInodes(backend string, r storage.Room, low bool) {
	if !low {
		m.cfg.Mirror.ClearWarning(WarningInodesLow, backend)
		return
	}
	m.cfg.Mirror.SetWarning(raidstorage.Warning{
		Kind: WarningInodesLow, Backend: backend,
		Message: fmt.Sprintf("only %d of %d inodes are free at %s", r.FreeInodes, r.Inodes, r.InodePath),
		Hint:    "remove files or enlarge the file system: blobs cannot be stored without free inodes, even if there is free space",
	})
}

// [Monitor.Refresh] always repeats a count of the blobs that took less than quickCount. Up to costlyCount, the
// cause may have been a busy host or network, so it repeats the count after recountPause times its duration.
const (
	quickCount   = 50 * time.Millisecond
	costlyCount  = 2 * time.Second
	recountPause = 100
)

// mayRecount reports whether [Monitor.Refresh] may count the blobs ahead of the schedule.
func (r *diskState) mayRecount() bool {
	if r.counting || r.counted.IsZero() || r.countTook >= costlyCount {
		return false
	}
	return r.countTook < quickCount || time.Since(r.counted) >= recountPause*r.countTook
}

// Refresh queries the size and free space of all backends now, and returns when they have answered or ctx
// ends, so that [Monitor.Room] does not report a filled backend as empty. It does not wait for a query that
// was already in progress, since that one may hang with its disk. Blobs are counted again only where that is
// quick. A nil Monitor does nothing.
func (m *Monitor) Refresh(ctx context.Context) {
	if m == nil {
		return
	}
	var pending []*bool // the flags of the queries that queryAll is about to start
	backends := m.cfg.Mirror.Status().Backends
	m.mu.Lock()
	for _, b := range backends {
		r := m.diskLocked(b.Name)
		if r.querying {
			continue
		}
		pending = append(pending, &r.querying)
		if r.mayRecount() {
			r.nextCount = time.Time{}
			pending = append(pending, &r.counting)
		}
	}
	m.mu.Unlock()
	m.queryAll()

	defer context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.queryEnded.Broadcast()
	})()
	m.mu.Lock()
	defer m.mu.Unlock()
	for ctx.Err() == nil && slices.ContainsFunc(pending, func(running *bool) bool { return *running }) {
		m.queryEnded.Wait()
	}
}
