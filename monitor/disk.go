package monitor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// Room is the disk usage of a backend, as last reported by its storage.
type Room struct {
	raidstorage.Room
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

// diskState is what is known of a backend. Nobody waits for a disk: there is at most one question
// of each kind under way, and what is shown is the last answer.
type diskState struct {
	last      Room
	querying  bool // how much is free
	counting  bool // the blobs
	requery   bool // the backend has changed since that was asked
	inodesLow bool // WarningInodesLow is raised
	nextCount time.Time
	abandoned *int // how many questions to former storages hang

	countsQuickly bool // the last count took less than quickCount
}

// maxAbandoned bounds room.left: each may keep a thread for as long as its disk hangs.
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
	return Room{Room: raidstorage.Room{Data: -1, Blobs: -1, Free: -1, Disk: -1}}
}

// queryAll asks all backends that are not being asked.
func (m *Monitor) queryAll() {
	present := make(map[string]bool)
	for _, b := range m.cfg.Mirror.Status().Backends {
		present[b.Name] = true
		m.query(b.Name)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, r := range m.disks {
		if !present[name] && !r.querying && !r.counting {
			delete(m.disks, name)
		}
	}
}

// query begins to ask one backend.
func (m *Monitor) query(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.disks[name]
	if r == nil {
		r = &diskState{last: unknownUsage(), abandoned: new(int)}
		m.disks[name] = r
	}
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

// abandonQueries has a backend asked anew though questions are under way: it may have another storage now, and
// they may hang with the disk of the former one.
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

// queryEndedLocked notes the end of a question, which may have been left. mu is held.
func (m *Monitor) queryEndedLocked(name string, r *diskState) {
	if m.disks[name] != r {
		*r.abandoned--
	}
}

// recountBlobs has the next look count the blobs: of one backend, or of all if none is named.
func (m *Monitor) recountBlobs(backend string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, r := range m.disks {
		if backend == "" || backend == name {
			r.nextCount = time.Time{}
		}
	}
}

// queryFree asks how much is free. It may hang, and then nothing else does.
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

// countBlobs counts the blobs.
func (m *Monitor) countBlobs(name string, r *diskState) {
	start := time.Now()
	now, err := m.cfg.Mirror.AskRoom(m.ctx, name, true)
	if err != nil && !errors.Is(err, raidstorage.ErrClosed) && m.ctx.Err() == nil {
		m.cfg.Logger.Warn("measuring blob size failed", "backend", name, "err", err)
	}
	m.mu.Lock()
	if err == nil {
		r.last.Blobs = now.Blobs // the rest is as it was when that began
	}
	if !errors.Is(err, raidstorage.ErrClosed) { // else it was not open yet
		r.nextCount = time.Now().Add(max(m.cfg.BlobInterval, 10*time.Since(start)))
	}
	r.counting, r.countsQuickly = false, err == nil && time.Since(start) < quickCount
	m.queryEndedLocked(name, r)
	m.mu.Unlock()
	m.signalQueryDone()
}

// recordUsage notes an answer, and tells the mirror if it changes what is to be warned of.
func (m *Monitor) recordUsage(name string, r *diskState, now raidstorage.Room) {
	m.mu.Lock()
	if m.disks[name] != r { // it is about a former storage
		m.mu.Unlock()
		return
	}
	if now.Blobs < 0 {
		now.Blobs = r.last.Blobs // as they were counted last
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

// maxDefaultLeastFree bounds the default of Config.LeastFree: a tenth of a large disk is much.
const maxDefaultLeastFree = 10_000_000_000

// isLowLocked tells whether a backend has too little room; mu is held. What was low is so until there is a
// tenth more than needed: else a disk at the limit would be told of again and again.
func (m *Monitor) isLowLocked(r raidstorage.Room, was bool) bool {
	threshold := m.leastFree
	if threshold == 0 {
		threshold = min(r.Disk/10, maxDefaultLeastFree)
	}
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

// querying tells whether a question is under way.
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
func (m *Monitor) inodesLowLocked(r raidstorage.Room, was bool) bool {
	threshold := min(r.Inodes/10, maxInodeReserve)
	if was {
		threshold += threshold / 10
	}
	return m.leastFree >= 0 && r.FreeInodes < threshold
}

// reportInodes raises, updates or clears a backend's inode warning.
func (m *Monitor) reportInodes(backend string, r raidstorage.Room, low bool) {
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

// quickCount is the longest that a count of the blobs may have taken for [Monitor.Refresh] to repeat it.
const quickCount = 50 * time.Millisecond

// Refresh queries the size and free space of all backends now, and returns when they have answered or ctx
// ends, so that [Monitor.Room] does not report a filled backend as empty. It does not wait for a query that
// was already in progress, since that one may hang with its disk. Blobs are counted again only where that is
// quick. A nil Monitor does nothing.
func (m *Monitor) Refresh(ctx context.Context) {
	if m == nil {
		return
	}
	var pending []*bool // the flags of the queries that look is about to start
	m.mu.Lock()
	for _, r := range m.disks {
		if r.querying {
			continue
		}
		pending = append(pending, &r.querying)
		if r.countsQuickly && !r.counting {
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
