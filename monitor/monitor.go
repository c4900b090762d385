// Package monitor looks after a mirror while nobody does: it asks the backends in the
// background how much room they have on their disks, warns before one is full, and calls a
// program when something needs a person.
package monitor

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Config says what a Monitor looks after. Zero fields are defaults.
type Config struct {
	// Mirror is what it looks after. The caller closes it, after the Monitor.
	Mirror *raidstorage.Mirror
	// Name is what people call it; default the Mirror's own name.
	Name string
	// LeastFree is how many bytes must be free to each backend; with less the Monitor warns,
	// once until there is a tenth more. Default: a tenth of the disk, at most 10 GB. Less than
	// 0: it never warns, of inodes either (see WarningInodesLow).
	LeastFree int64
	// Interval is between two looks at the disks; default 30 s.
	Interval time.Duration
	// BlobInterval is between two counts of the blobs, each of which looks at every one of
	// their files; default 1 h, and at least ten times as long as the last one took.
	BlobInterval time.Duration

	// Program is the path of an executable that is called for each of the News, one at a
	// time, with the event, the mirror's name and the member's, if it is about one.
	// Environment variables tell the same and more: ZEORAID_EVENT, ZEORAID_MIRROR,
	// ZEORAID_MEMBER, ZEORAID_CONDITION of the mirror, ZEORAID_REASON, ZEORAID_WARNING with
	// the kind of a warning, ZEORAID_TEXT with all
	// of it in a sentence, and ZEORAID_TIME. Each is one line of plain text. Empty: none is
	// called. See SetProgram.
	Program string
	// ProgramTimeout is how long it may take; then it is killed, with the processes that it
	// has started; default 30 s. If it fails it is called again a few times.
	ProgramTimeout time.Duration
	// Settle is how long something must be so before it is told; default 10 s.
	Settle time.Duration
	// Logger gets the failures of the program; nil discards.
	Logger *slog.Logger
}

// Monitor looks after a mirror, from New to Close. Its methods may be called from any
// goroutine.
type Monitor struct {
	cfg     Config // immutable after New
	ctx     context.Context
	stop    context.CancelFunc
	last    context.Context // ends when the program must have ended
	cut     context.CancelFunc
	ended   sync.WaitGroup // of the loops
	answer  chan struct{}  // one slot: a question of rooms has ended
	changed chan struct{}  // one slot: there may be news
	calling chan struct{}  // one slot, taken while the program runs

	queryEnded sync.Cond // on mu; wakes Refresh

	mu      sync.Mutex // guards the fields below
	rooms   map[string]*room
	program string
	least   int64 // Config.LeastFree
}

const (
	defaultProgramTimeout = 30 * time.Second
	defaultSettle         = 10 * time.Second
	// closeWait is how long Close waits for disks that answer late.
	closeWait = time.Second
	// lastWait is how long Close waits for the program. The storages are still to be closed
	// then, and those who run containers kill them after 10 s.
	lastWait = 5 * time.Second
)

// New returns a Monitor that has begun to look. Errors: *raidstorage.InvalidError.
func New(cfg Config) (*Monitor, error) { return newMonitor(cfg, (*Monitor).run) }

// newMonitor is New with another way to call the program.
func newMonitor(cfg Config, call func(*Monitor, context.Context, string, News) error) (*Monitor, error) {
	if cfg.Mirror == nil || min(cfg.Interval, cfg.BlobInterval, cfg.ProgramTimeout, cfg.Settle) < 0 {
		return nil, &raidstorage.InvalidError{Op: "monitor", Reason: "Mirror must be set, and durations must not be negative"}
	}
	fill(&cfg.Name, cfg.Mirror.Name())
	fill(&cfg.Interval, 30*time.Second)
	fill(&cfg.BlobInterval, time.Hour)
	fill(&cfg.ProgramTimeout, defaultProgramTimeout)
	fill(&cfg.Settle, defaultSettle)
	fill(&cfg.Logger, slog.New(slog.DiscardHandler))
	m := &Monitor{cfg: cfg, program: cfg.Program, least: cfg.LeastFree, rooms: make(map[string]*room), answer: make(chan struct{}, 1), changed: make(chan struct{}, 1),
		calling: make(chan struct{}, 1)}
	m.queryEnded.L = &m.mu
	m.ctx, m.stop = context.WithCancel(context.Background())
	m.last, m.cut = context.WithCancel(context.Background())
	events := cfg.Mirror.Watch(m.ctx)
	t := m.newTeller(func(ctx context.Context, program string, n News) error { return call(m, ctx, program, n) })
	m.ended.Go(func() { m.follow(events) })
	m.ended.Go(func() { t.run(m.ctx, m.last, m.changed) })
	return m, nil
}

func fill[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

func (m *Monitor) newTeller(call func(context.Context, string, News) error) *teller {
	return &teller{
		settle: m.cfg.Settle, log: m.cfg.Logger, call: call,
		read: func() ([]subject, map[subject]state) { return subjects(m.cfg.Mirror.Status(), m.Room) },
		program: func() string {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.program
		},
	}
}

// SetProgram changes Config.Program. Another one is told of all that is wrong already.
func (m *Monitor) SetProgram(path string) {
	m.mu.Lock()
	m.program = path
	m.mu.Unlock()
	m.wake()
}

// SetLeastFree changes Config.LeastFree.
func (m *Monitor) SetLeastFree(bytes int64) {
	m.mu.Lock()
	m.least = bytes
	m.mu.Unlock()
	m.look()
}

// wake has the teller look for news.
func (m *Monitor) wake() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// Close ends it, when the program has been told what is to be told, or after 5 s. What hangs
// with a disk is left to itself after a second.
func (m *Monitor) Close() error {
	m.stop()
	defer time.AfterFunc(lastWait, m.cut).Stop()
	m.ended.Wait()
	m.cut()
	late := time.NewTimer(closeWait)
	defer late.Stop()
	for m.asking() {
		select {
		case <-m.answer:
		case <-late.C:
			return nil
		}
	}
	return nil
}

// follow looks until the Monitor or the mirror closes.
func (m *Monitor) follow(events <-chan raidstorage.Event) {
	ticker := time.NewTicker(m.cfg.Interval)
	defer ticker.Stop()
	m.look()
	for {
		select {
		case e, ok := <-events:
			if !ok {
				return
			}
			m.heed(e)
			if e.Kind != raidstorage.EventRecovery && e.Kind != raidstorage.EventPack { // they are progress
				m.wake()
			}
		case <-ticker.C:
			m.look()
			m.wake() // not all that stops commits has an event
		}
	}
}

// heed looks anew where an event says that another answer is to be expected.
func (m *Monitor) heed(e raidstorage.Event) {
	switch {
	case e.Kind == raidstorage.EventChange:
		m.countAnew("")
	case e.Kind != raidstorage.EventState:
		return
	case e.From == raidstorage.StateRecovering && e.To == raidstorage.StateInSync:
		m.leave(e.Backend)
		m.countAnew(e.Backend)
	case e.To == raidstorage.StateFollowing:
		m.leave(e.Backend)
	}
	m.look() // the storage may be open for a moment only
}
