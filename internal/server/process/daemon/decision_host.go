package daemon

// Only the host that has a decision can apply it, as the leader. It therefore asks the other hosts to stand
// back, until it has had its turn. Safety does not depend on them doing so: commits that they acknowledge
// meanwhile suspend the decision (rule O2).

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// bidLifetime outlasts the pause between two bids, even if a host does not answer.
	bidLifetime = askTimeout + time.Second
	// turnTimeout is how long a host may keep the others from leading without beginning its decision.
	turnTimeout = 30 * time.Second
	// quorumTimeout outlasts an election in etcd.
	quorumTimeout = 5 * time.Second
	barrierNote   = statekinds.Barrier
)

// bid is a host's request for the leader lock.
type bid struct {
	ID      string      `json:"id"`
	Through storage.TID `json:"through"` // later commits void the bid
	Refound bool        `json:"refound,omitempty"`
}

// turns is the state of a host concerning its own bids and those of others.
type turns struct {
	term   atomic.Pointer[turn]
	forced atomic.Bool                             // the last result of host.decided
	halts  atomic.Pointer[map[string]*points.Halt] // by mirror, from the end of the last term

	lastAttempt atomic.Pointer[attempt]

	mu           sync.Mutex // guards the fields below
	bidder, id   string     // of the latest bid of another host
	heard, since time.Time  // since is when this host first stood back for it
}

// turn is a term of this host.
type turn struct {
	*cluster.Tenure
	known *decision.Decision // as of its start
}

func (t *turn) yield(next string) { _ = t.Notice(&cluster.YieldError{Next: next}) }

// ownBid returns the bid for this host's decision, or nil.
func (h *host) ownBid() *bid {
	d := h.decisions.latest.Load()
	switch {
	case !d.Active() || len(d.Choices) == 0:
		return nil
	case h.decisions.isFresh(d):
		return &bid{ID: d.ID, Through: storage.MaxTID, Refound: d.Refound}
	}
	return &bid{ID: d.ID, Through: d.Through}
}

// decided implements [cluster.Config.Restoring]. An old decision overrules nothing.
func (h *host) decided() bool {
	h.turns.forced.Store(h.restoring())
	return h.turns.forced.Load()
}

func (h *host) restoring() bool {
	b := h.ownBid()
	return b != nil && b.Through == storage.MaxTID
}

// watchDecisions bids for the leader lock while this host has an active decision, until ctx is done.
func (h *host) watchDecisions(ctx context.Context) {
	// Without the name, only the server notices a command for another host.
	_, _ = diskguard.Call(ctx, h.decisions.guard, stateDirTimeout, func() (any, error) { return nil, h.decisions.dir.SetHost(h.name) }, nil)
	waiting, id, finish := time.Now(), "", h.installationFinisher(func() *config.Config { return h.exported().served })
	poll(ctx, decisionInterval, func() {
		if h.ownRefound && h.member != nil && h.member.Attached() { // from then on, the member ignores Refound
			h.ownRefound = member.AllowRefound(string(h.decisions.dir)) != nil
		}
		d := h.decisions.refresh(ctx)
		finish(ctx, d)
		if !d.Active() {
			return
		}
		st := h.Status()
		if d.ID != id || st.Err != "" || d.State == decision.Begun {
			waiting, id = time.Now(), d.ID
		}
		t := h.turns.term.Load()
		switch {
		case d.Refound && h.decisions.isFresh(d) && h.refound(d.ID):
		case len(d.Choices) == 0:
			h.endDecision(ctx, d, decision.Applied, "")
		case t != nil && (t.known == nil || t.known.ID != d.ID):
			h.sendBid(ctx, d)
			t.yield(h.name)
		case t == nil && time.Since(waiting) > turnTimeout:
			h.endDecision(ctx, d, decision.Suspended, "this host could not become the leader; see its status")
		default:
			h.sendBid(ctx, d)
		}
	})
}

func (h *host) sendBid(ctx context.Context, d *decision.Decision) {
	outdated := func(r reply) bool { return r.Committed }
	for _, r := range h.peers.askOthers(ctx, askStanding, askTimeout, outdated) {
		if outdated(r) {
			h.endDecision(ctx, d, decision.Suspended, committedSince)
		}
	}
}

func (h *host) endDecision(ctx context.Context, d *decision.Decision, state decision.State, problem string) {
	if err := h.decisions.end(ctx, d, state, problem); err != nil {
		h.logger.Debug("cannot update the decision", "err", err) // the next poll tries again
	} else if state == decision.Suspended {
		h.logger.Warn("restore suspended", "reason", problem, "hint", restore.Advice(h.Started, "to preview it again", d.Command))
	}
}

// refound restarts the host as with -refound, once for each decision, and reports whether it does. Rule J4 then
// decides whether the store is replaced.
func (h *host) refound(id string) bool {
	if h.member == nil || h.decisions.refounded.Swap(id) == id || h.member.Store() == "" {
		return false
	}
	h.stop(errRefound)
	return true
}

// acceptBid handles the bid of a confirmed member, and completes the answer.
func (h *host) acceptBid(from string, b *bid, a *answer) {
	if s := h.service.Load(); s != nil {
		for _, m := range s.opened.Mirrors {
			a.Committed = a.Committed || m.Status().LastTID > b.Through
		}
	}
	if a.Committed {
		return
	}
	h.turns.hear(from, b)
	if b.Refound {
		h.refound(b.ID)
	}
	if t := h.turns.term.Load(); t != nil && a.SameEtcd && h.standsBackFor() == from {
		t.yield(from)
	}
}

func (t *turns) hear(from string, b *bid) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b == nil {
		return
	}
	if t.id != b.ID {
		t.since = time.Time{}
	}
	t.bidder, t.id, t.heard = from, b.ID, time.Now()
}

// standsBackFor returns the host to which this one leaves the leader lock, or "".
func (h *host) standsBackFor() string {
	t := &h.turns
	t.mu.Lock()
	defer t.mu.Unlock()
	if time.Since(t.heard) > bidLifetime || h.ownBid() != nil {
		return ""
	}
	if t.since.IsZero() {
		t.since = time.Now()
	}
	if time.Since(t.since) > turnTimeout {
		return ""
	}
	return t.bidder
}

// openTurn opens the mirrors for a term, and applies this host's decision.
func (h *host) openTurn(ctx context.Context, t *turn) (*running.Opened, error) {
	if err := h.loadAgreed(ctx, t.Tenure); err != nil {
		return nil, err
	}
	h.answerForget(ctx, t.Tenure)
	cfg := h.cfg.Load()
	if !t.ForcedAtStart() { // another host has led since, or -force is left over from an earlier start
		cfg = cfg.Trusting(noBackends)
	}
	s := &site{daemon: h.daemon, Barriers: termBarriers{t.Tenure, cfg}, env: h.startEnv(ctx, cfg, t.Tenure)}
	s.release = func(ctx context.Context, mirror, backend string) error {
		if exporter := h.exporters()[config.MemberName(mirror, backend)]; exporter != nil {
			return t.Notice(exporter.Release(ctx, t.Number()))
		}
		return nil
	}
	s.reserve = func(ctx context.Context, mirror string, floor raidstorage.TID) error {
		return skipTIDs(ctx, t.Register(mirror), floor)
	}
	s.open = func(ctx context.Context, env startEnv) (*running.Opened, error) {
		if env.decision == nil && h.turns.forced.Load() {
			return nil, errors.New("the restore for which this host took over was not applied")
		}
		opened, err := h.openTerm(ctx, t.Tenure, env)
		if ctx.Err() != nil { // no mirror is to blame
			return opened, err
		}
		h.turns.lastAttempt.Store(&attempt{failedStorages(err), time.Now()})
		return opened, explainReuse(ctx, t.Tenure, explainBlockage(env, err))
	}
	return s.start(ctx, h.name, t.known)
}

// termBarriers keeps the barrier in a note of the mirror with the smallest name, on which all hosts agree. That mirror
// may have been added after a barrier was raised, so the notes of all count.
type termBarriers struct {
	term *cluster.Tenure
	cfg  *config.Config
}

// read returns the notebooks and their barriers, in the order of the mirrors' names.
func (s termBarriers) read(ctx context.Context) (books []raidstorage.Notebook, _ []decision.Barrier, _ error) {
	for _, v := range slices.SortedFunc(slices.Values(s.cfg.Storages), func(a, b config.Storage) int { return cmp.Compare(a.Name, b.Name) }) {
		if book, ok := s.term.Register(v.Name).(raidstorage.Notebook); ok {
			books = append(books, book)
		}
	}
	barriers := make([]decision.Barrier, len(books))
	var group errgroup.Group // each note may cost a round trip to a distant etcd
	for i, book := range books {
		group.Go(func() error {
			note, err := book.ReadNote(ctx, barrierNote)
			if note == nil || err != nil {
				return err
			}
			return json.Unmarshal(note, &barriers[i])
		})
	}
	return books, barriers, group.Wait()
}

// Barrier implements [decision.Barriers].
func (s termBarriers) Barrier(ctx context.Context) (decision.Barrier, error) {
	ctx, cancel := context.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	_, barriers, err := s.read(ctx)
	for _, b := range barriers {
		if b.ID != "" {
			return b, err
		}
	}
	return decision.Barrier{}, err
}

// SetBarrier implements [decision.Barriers].
func (s termBarriers) SetBarrier(ctx context.Context, b decision.Barrier) error {
	ctx, cancel := context.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	books, barriers, err := s.read(ctx)
	if len(books) == 0 {
		return errors.ErrUnsupported
	}
	note, _ := json.Marshal(b) // it has only strings
	for i := 0; i < len(books) && err == nil; i++ {
		if i == 0 || barriers[i].ID != "" {
			err = books[i].WriteNote(ctx, barrierNote, note)
		}
	}
	return err
}

// serveSurvey tells "zeoraid restore" on any host what this one has.
func (h *host) serveSurvey(ctx context.Context, nc net.Conn) {
	restore.ServeSurvey(ctx, nc, h.cfg.Load(), func(ctx context.Context) restore.Host {
		ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
		defer cancel()
		me := restore.Host{Blockers: h.turns.lastAttempt.Load().blockers()}
		poll(ctx, decisionInterval, func() {
			if _, err := h.election.Leader(ctx); err == nil {
				me.Quorum = true
				cancel()
			}
		})
		if h.member != nil {
			me.Store = h.member.Store()
		}
		if halts := h.turns.halts.Load(); halts != nil {
			me.Halts = *halts
		}
		if s := h.service.Load(); s != nil {
			me.Commits, me.Records = s.canCommit(), make(map[string]restore.Record)
			for name, m := range s.opened.Mirrors {
				record := m.Status().Membership
				me.Records[name] = restore.Record{
					Mirror:   record.Mirror,
					InSync:   record.InSync,
					Disabled: record.Disabled,
					Damaged:  record.Damaged,
					Halt:     haltOf(m),
				}
			}
		}
		return me
	})
}
