// Package autopack packs a mirror on a schedule, and keeps a given amount of history.
//
// Each scheduled time starts one run, which waits until the mirror can be packed safely and is retried
// after a failure, but only within its window. The scheduler's state is a note in the mirror's
// membership store, so a restarted server or a new leader continues where the last one stopped.
package autopack

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Schedule defines when a mirror is packed. The zero value turns scheduled packs off.
type Schedule struct {
	Calendar Calendar
	// Retention is how much history a pack keeps, at least [MinRetention]. Time during which no
	// Scheduler ran does not count. Any other pack that keeps less is logged, even without a Calendar.
	Retention time.Duration
	// Window is how long after its scheduled time a run may still start, at most [MaxWindow]. The
	// default is 4 h. Its end does not interrupt a pack.
	Window time.Duration
}

// Bounds of a [Schedule].
const (
	MinRetention = time.Hour
	MaxWindow    = 23 * time.Hour // the shortest day
)

const defaultWindow = 4 * time.Hour

func (s Schedule) off() bool { return s.Calendar.text == "" }

// String describes all settings. Equal schedules have equal descriptions.
func (s Schedule) String() string {
	if s.off() && s.Retention != 0 {
		return "off, retention " + s.Retention.String()
	} else if s.off() {
		return "off"
	}
	return s.Calendar.text + ", retention " + s.Retention.String() + ", window " + cmp.Or(s.Window, defaultWindow).String()
}

// Validate returns a [*storage.InvalidError] if a setting is out of bounds.
func (s Schedule) Validate() error {
	if !s.off() && (s.Retention < MinRetention || s.Window < 0 || s.Window > MaxWindow) {
		return &storage.InvalidError{Op: "pack schedule", Reason: "Retention must be at least 1h, and Window between 0 and 23h"}
	}
	return nil
}

// Config configures a [Scheduler]. Only Mirror is required.
type Config struct {
	// Mirror is the mirror to pack. Its membership store must be a [raidstorage.Notebook]. The caller
	// closes it after closing the Scheduler.
	Mirror   *raidstorage.Mirror
	Schedule Schedule
	// PackLimit is the mirror's [raidstorage.Config.PackLimit]. A run waits until the limit has reached
	// its pack time.
	PackLimit func() (storage.TID, error)
	// DiskUsage returns the disk usage of a backend, and may block until ctx is done. A run fails instead of filling a
	// disk, unless the usage is unknown.
	DiskUsage func(ctx context.Context, backend string) storage.Room
	// Clock is the wall clock. The default is [time.Now].
	Clock  func() time.Time
	Logger *slog.Logger
}

// Warning is the kind of the mirror's warning that scheduled packs are not working.
const Warning = "scheduled-pack"

// Values of [Status.State].
const (
	StateIdle    = "idle"
	StateWaiting = "waiting" // a run is due, but is blocked or waits for a retry
	StateRunning = "running"
)

// Values of [Run.Result].
const (
	ResultOK      = "ok"
	ResultLimited = "limited" // the pack kept much more history than configured, because of the clock
	ResultFailed  = "failed"
	ResultMissed  = "missed" // the window closed before the pack could start
)

// Status is a snapshot of a [Scheduler].
type Status struct {
	Schedule Schedule
	State    string
	Reason   string    // why it is waiting
	Next     time.Time // the next attempt; zero while running
	Started  time.Time // zero unless running
	// Expected is how long a pack should take, judging by the last scheduled one. It is 0 if unknown.
	Expected    time.Duration
	Last        *Run // nil before the first result
	LastSuccess time.Time
	Failing     bool // the mirror has the [Warning]
}

// Run is the latest attempt for one scheduled time.
type Run struct {
	Due     time.Time   `json:"due"`
	Started time.Time   `json:"started,omitzero"` // zero if no pack was started
	Ended   time.Time   `json:"ended,omitzero"`
	Through storage.TID `json:"through"` // the pack time
	Result  string      `json:"result,omitempty"`
	Reason  string      `json:"reason,omitempty"`
	Freed   int64       `json:"freed_bytes,omitempty"` // per backend, including blobs
}

// Scheduler packs a mirror from [New] until [Scheduler.Close]. Its methods are safe for concurrent use.
type Scheduler struct {
	stop      func()
	changed   chan struct{} // one slot: the schedule has changed
	scheduled atomic.Uint64 // the pack time of the latest run, which keeps the retention whatever its date

	mu       sync.Mutex // guards the fields below
	schedule Schedule
	status   Status
}

// New starts a Scheduler. It returns a [*storage.InvalidError] if cfg is invalid.
func New(cfg Config) (*Scheduler, error) {
	if cfg.Mirror == nil {
		return nil, &storage.InvalidError{Op: "pack schedule", Reason: "Mirror must be set"}
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	s := &Scheduler{changed: make(chan struct{}, 1), status: Status{State: StateIdle}}
	if err := s.Set(cfg.Schedule); err != nil {
		return nil, err
	}
	r := &runner{Config: cfg, owner: s, firstSeen: cfg.Clock(), measured: time.Now()}
	if last := cfg.Mirror.Status().LastTID; last != 0 {
		r.firstSeen = last.Time() // the only earlier reading of the clock
	}
	ctx, cancel := context.WithCancel(context.Background())
	events := cfg.Mirror.Watch(ctx)
	var running sync.WaitGroup
	running.Go(func() { r.run(ctx) })
	running.Go(func() { s.logPacksBeyondRetention(cfg, events) })
	s.stop = func() { cancel(); running.Wait() }
	return s, nil
}

// Set replaces the schedule, or returns the error of [Schedule.Validate]. A new calendar begins with
// its next time. A running pack continues.
func (s *Scheduler) Set(schedule Schedule) error {
	if err := schedule.Validate(); err != nil {
		return err
	}
	schedule.Window = cmp.Or(schedule.Window, defaultWindow)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.schedule = schedule
	select {
	case s.changed <- struct{}{}:
	default:
	}
	return nil
}

// Status returns the current status, or nil if there is no schedule or s is nil. It does not block.
func (s *Scheduler) Status() *Status {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.schedule.off() {
		return nil
	}
	st := s.status
	st.Schedule = s.schedule
	return &st
}

// Close cancels a running pack, saves the state and stops the Scheduler. It always returns nil.
func (s *Scheduler) Close() error {
	s.stop()
	return nil
}
