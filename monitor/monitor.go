// Package monitor watches a mirror in the background. It measures the disk usage of the backends,
// warns before a disk fills up, and runs a program when an operator needs to be alerted.
package monitor

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Config configures a [Monitor]. Zero values select the defaults.
type Config struct {
	// Mirror is the mirror to watch. The caller closes it after closing the Monitor.
	Mirror *raidstorage.Mirror
	// Name identifies the mirror in alerts. The default is the mirror's own name.
	Name string
	// LeastFree is the free space in bytes below which the Monitor warns about a backend. The warning is
	// raised once, and cleared when free space is 10% above the threshold. The default is a tenth of the
	// disk, at most 10 GB. A negative value disables this warning and [WarningInodesLow].
	LeastFree int64
	// Interval is the time between measurements of disk usage. The default is 30 s.
	Interval time.Duration
	// Delay postpones the first periodic measurement. [Monitor.Refresh], [Monitor.SetLeastFree] and changes of
	// the backends still measure at once.
	Delay time.Duration
	// BlobInterval is the time between measurements of the blobs' size, each of which visits every blob
	// file. The default is 1 h. The Monitor waits at least ten times as long as the last measurement
	// took.
	BlobInterval time.Duration

	// Program is the path of an executable that is run for each alert ([News]), one at a time. If it is
	// empty, no program is run. See also [Monitor.SetProgram].
	//
	// The arguments are the event, the mirror's name and, if the event concerns a backend, the backend's
	// name. The environment has ZEORAID_EVENT, ZEORAID_MIRROR, ZEORAID_MEMBER (the backend),
	// ZEORAID_CONDITION (of the mirror), ZEORAID_REASON, ZEORAID_WARNING (the kind of a warning),
	// ZEORAID_TEXT (a one-sentence summary) and ZEORAID_TIME. Each value is one line of plain text.
	Program string
	// ProgramTimeout is how long the program may run before it is killed together with its child
	// processes. The default is 30 s. A failed run is retried a few times.
	ProgramTimeout time.Duration
	// Settle is how long a state must persist before it is reported. The default is 10 s.
	Settle time.Duration
	// Logger records failures of the program. If it is nil, nothing is logged.
	Logger *slog.Logger
}

// Monitor watches a mirror from [New] until [Monitor.Close]. Its methods are safe for concurrent
// use.
type Monitor struct {
	cfg         Config // immutable after New
	ctx         context.Context
	stop        context.CancelFunc
	programCtx  context.Context // outlives ctx, so that Close can deliver pending alerts
	killProgram context.CancelFunc
	loops       sync.WaitGroup
	queryDone   chan struct{} // one slot: a disk query has ended
	changed     chan struct{} // one slot: an alert may be due
	programSlot chan struct{} // one slot, taken while the program runs

	queryEnded sync.Cond // on mu; wakes Refresh

	mu        sync.Mutex // guards the fields below
	disks     map[string]*diskState
	program   string
	leastFree int64 // Config.LeastFree
}

const (
	defaultProgramTimeout = 30 * time.Second
	defaultSettle         = 10 * time.Second
	// closeQueryTimeout is how long Close waits for disk queries.
	closeQueryTimeout = time.Second
	// closeProgramTimeout is how long Close waits for the program. It leaves time to close the
	// storages within the 10 s after which container runtimes kill a process.
	closeProgramTimeout = 5 * time.Second
)

// New starts a Monitor. It returns a [*storage.InvalidError] if cfg is invalid.
func New(cfg Config) (*Monitor, error) { return newMonitor(cfg, (*Monitor).runProgram) }

// newMonitor is New with a replaceable function for running the program.
func newMonitor(cfg Config, call func(*Monitor, context.Context, string, News) error) (*Monitor, error) {
	if cfg.Mirror == nil || min(cfg.Interval, cfg.Delay, cfg.BlobInterval, cfg.ProgramTimeout, cfg.Settle) < 0 {
		return nil, &storage.InvalidError{Op: "monitor", Reason: "Mirror must be set, and durations must not be negative"}
	}
	cfg.Name = cmp.Or(cfg.Name, cfg.Mirror.Name())
	cfg.Interval = cmp.Or(cfg.Interval, 30*time.Second)
	cfg.BlobInterval = cmp.Or(cfg.BlobInterval, time.Hour)
	cfg.ProgramTimeout = cmp.Or(cfg.ProgramTimeout, defaultProgramTimeout)
	cfg.Settle = cmp.Or(cfg.Settle, defaultSettle)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	m := &Monitor{
		cfg:         cfg,
		program:     cfg.Program,
		leastFree:   cfg.LeastFree,
		disks:       make(map[string]*diskState),
		queryDone:   make(chan struct{}, 1),
		changed:     make(chan struct{}, 1),
		programSlot: make(chan struct{}, 1),
	}
	m.queryEnded.L = &m.mu
	m.ctx, m.stop = context.WithCancel(context.Background())
	m.programCtx, m.killProgram = context.WithCancel(context.Background())
	events := cfg.Mirror.Watch(m.ctx)
	t := m.newNotifier(func(ctx context.Context, program string, n News) error { return call(m, ctx, program, n) })
	m.loops.Go(func() { m.watch(events) })
	m.loops.Go(func() { t.run(m.ctx, m.programCtx, m.changed) })
	return m, nil
}

func (m *Monitor) newNotifier(call func(context.Context, string, News) error) *notifier {
	return &notifier{
		settle: m.cfg.Settle, log: m.cfg.Logger, call: call,
		read: func() ([]subject, map[subject]state) { return subjects(m.cfg.Mirror.Status(), m.Room) },
		program: func() string {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.program
		},
	}
}

// SetProgram changes [Config.Program]. A new program is notified of all current problems.
func (m *Monitor) SetProgram(path string) {
	m.mu.Lock()
	m.program = path
	m.mu.Unlock()
	m.wake()
}

// SetLeastFree changes [Config.LeastFree].
func (m *Monitor) SetLeastFree(bytes int64) {
	m.mu.Lock()
	m.leastFree = bytes
	m.mu.Unlock()
	m.queryAll()
}

// wake makes the notifier check for alerts.
func (m *Monitor) wake() {
	select {
	case m.changed <- struct{}{}:
	default:
	}
}

// Close stops the Monitor. It waits up to 5 s for the program to deliver pending alerts, and up to 1
// s for disk queries; a query that hangs for longer is abandoned.
func (m *Monitor) Close() error {
	m.stop()
	defer time.AfterFunc(closeProgramTimeout, m.killProgram).Stop()
	m.loops.Wait()
	m.killProgram()
	late := time.NewTimer(closeQueryTimeout)
	defer late.Stop()
	for m.querying() {
		select {
		case <-m.queryDone:
		case <-late.C:
			return nil
		}
	}
	return nil
}

// watch queries the disks and wakes the notifier until the Monitor or the mirror is closed.
func (m *Monitor) watch(events <-chan raidstorage.Event) {
	ticker := time.NewTicker(m.cfg.Interval)
	defer ticker.Stop()
	first := time.After(m.cfg.Delay)
	for {
		select {
		case <-first:
			m.queryAll()
		case e, ok := <-events:
			if !ok {
				return
			}
			m.handleEvent(e)
			if e.Kind != raidstorage.EventRecovery && e.Kind != raidstorage.EventPack { // these only report progress
				m.wake()
			}
		case <-ticker.C:
			m.queryAll()
			m.wake() // some conditions block commits without an event
		}
	}
}

// handleEvent queries the disks again after an event that may have changed their usage.
func (m *Monitor) handleEvent(e raidstorage.Event) {
	switch {
	case e.Kind == raidstorage.EventChange:
		m.recountBlobs("")
	case e.Kind == raidstorage.EventMembership: // an asynchronous backend may have been packed
	case e.Kind != raidstorage.EventState:
		return
	case e.From == raidstorage.StateRecovering && e.To == raidstorage.StateInSync:
		m.abandonQueries(e.Backend)
		m.recountBlobs(e.Backend)
	case e.To == raidstorage.StateFollowing:
		m.abandonQueries(e.Backend)
	}
	m.queryAll() // the storage may be open only briefly
}
