//go:build long

package histories_test

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
)

// These tests check the checker. Each faulty component occasionally and silently violates one
// guarantee, and the histories must detect it.

// propBrokenMirror is a mirror that violates one guarantee.
type propBrokenMirror struct {
	propMirror
	lie string

	mu     sync.Mutex // guards the fields below
	n      int
	staged map[raidstorage.OID][]byte
	oids   []raidstorage.OID
	last   raidstorage.TID
}

// misbehaves reports whether this call misbehaves, which every third one does.
func (l *propBrokenMirror) misbehaves() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.n++
	return l.n%3 == 0
}

func (l *propBrokenMirror) NewOIDs(ctx context.Context, n int) ([]raidstorage.OID, error) {
	if l.lie == "allocates oids twice" && n == len(l.oids) && l.misbehaves() {
		return l.oids, nil
	}
	oids, err := l.propMirror.NewOIDs(ctx, n)
	l.oids = oids
	return oids, err
}

func (l *propBrokenMirror) LastTID(ctx context.Context) (raidstorage.TID, error) {
	last, err := l.propMirror.LastTID(ctx)
	if l.lie == "forgets what it has shown" && err == nil && l.misbehaves() {
		return l.last, nil
	}
	l.last = last
	return last, err
}

func (l *propBrokenMirror) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	rev, err := l.propMirror.LoadBefore(ctx, oid, before)
	switch l.lie {
	case "reads the snapshot before":
		if err == nil && rev.Next == 0 {
			return l.propMirror.LoadBefore(ctx, oid, rev.Serial)
		}
	case "shows what is not acknowledged":
		l.mu.Lock()
		defer l.mu.Unlock()
		if data := l.staged[oid]; data != nil && err == nil && rev.Next == 0 {
			rev.Data = data
		}
	case "calls old revisions current":
		rev.Next = 0
	case "does not find objects":
		if err == nil && l.misbehaves() {
			return raidstorage.Revision{}, &raidstorage.NotFoundError{OID: oid}
		}
	}
	return rev, err
}

func (l *propBrokenMirror) History(ctx context.Context, oid raidstorage.OID, limit int) ([]raidstorage.TxnInfo, error) {
	infos, err := l.propMirror.History(ctx, oid, limit)
	if l.lie == "leaves revisions out of histories" && len(infos) > 1 {
		infos = infos[1:]
	}
	return infos, err
}

func (l *propBrokenMirror) Subscribe(notify func(raidstorage.Invalidation)) (cancel func()) {
	if l.lie == "sends no invalidations" {
		return func() {}
	}
	return l.propMirror.Subscribe(notify)
}

func (l *propBrokenMirror) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := l.propMirror.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	u, ok := txn.(raidstorage.UndoTxn)
	if !ok {
		return nil, errors.New("the mirror's transactions cannot undo")
	}
	return &propBrokenMirrorTxn{UndoTxn: u, l: l}, nil
}

type propBrokenMirrorTxn struct {
	raidstorage.UndoTxn
	l   *propBrokenMirror
	tid raidstorage.TID
}

func (t *propBrokenMirrorTxn) Store(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID, data []byte) error {
	t.l.mu.Lock()
	if t.l.staged == nil {
		t.l.staged = make(map[raidstorage.OID][]byte)
	}
	t.l.staged[oid] = data
	t.l.mu.Unlock()
	if t.l.lie == "overwrites without a conflict" {
		if rev, err := t.l.propMirror.LoadBefore(ctx, oid, raidstorage.MaxTID); err == nil {
			serial = rev.Serial
		}
	}
	return t.UndoTxn.Store(ctx, oid, serial, data)
}

func (t *propBrokenMirrorTxn) Vote(ctx context.Context) (raidstorage.Vote, error) {
	v, err := t.UndoTxn.Vote(ctx)
	t.tid = v.Last + 1
	if t.l.lie == "sees conflicts everywhere" && err == nil && t.l.misbehaves() {
		return raidstorage.Vote{}, errors.Join(&raidstorage.ConflictError{OID: 1}, t.UndoTxn.Abort(ctx))
	}
	return v, err
}

func (t *propBrokenMirrorTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	if t.l.lie == "acknowledges and aborts" && t.l.misbehaves() {
		return t.tid, t.UndoTxn.Abort(ctx)
	}
	tid, err := t.UndoTxn.Finish(ctx)
	unknown, isUnknown := errors.AsType[*raidstorage.OutcomeUnknownError](err)
	switch {
	case t.l.lie == "acknowledges what is unknown" && isUnknown:
		return unknown.TID, nil
	case t.l.lie == "denies what it committed" && err == nil && t.l.misbehaves():
		return 0, errors.New("refused")
	}
	return tid, err
}

func (t *propBrokenMirrorTxn) Abort(ctx context.Context) error {
	if t.l.lie == "commits what was aborted" {
		if _, err := t.UndoTxn.Finish(ctx); err == nil {
			return nil
		}
	}
	return t.UndoTxn.Abort(ctx)
}

// propBrokenStore violates the contract of a membership store.
type propBrokenStore struct {
	raidstorage.Register
	lie string
}

func (r propBrokenStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if r.lie == "drops the high-water marks" {
		return floor, ctx.Err()
	}
	return r.Register.Reserve(ctx, floor, step)
}

func (r propBrokenStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if r.lie == "stores no change" && next.Epoch > 2 {
		return ctx.Err()
	}
	return r.Register.CompareAndSet(ctx, next)
}

// propLossyBackend loses about every fifth finished transaction.
type propLossyBackend struct {
	raidstorage.Storage
	n int
}

func (b *propLossyBackend) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := b.Storage.Begin(ctx, meta)
	b.n++
	return &propLossyBackendTxn{Txn: txn, lose: b.n%5 == 0, tid: meta.TID}, err
}

type propLossyBackendTxn struct {
	raidstorage.Txn
	lose bool
	tid  raidstorage.TID
}

func (t *propLossyBackendTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	if t.lose {
		return t.tid, t.Abort(ctx)
	}
	return t.Txn.Finish(ctx)
}

// TestPropertyTestDetectsViolatedGuarantees plays histories with mirrors, membership stores and
// backends that violate a guarantee. Each violation must be found within a few hundred histories.
func TestPropertyTestDetectsViolatedGuarantees(t *testing.T) {
	t.Parallel()
	worlds := map[string]propViolations{
		"a backend loses what it has finished": {backend: func(s raidstorage.Storage) raidstorage.Storage {
			return &propLossyBackend{Storage: s}
		}},
	}
	for _, lie := range []string{"drops the high-water marks", "stores no change"} {
		worlds["the membership store "+lie] = propViolations{register: func(r raidstorage.Register) raidstorage.Register {
			return propBrokenStore{r, lie}
		}}
	}
	for _, lie := range []string{"allocates oids twice", "forgets what it has shown", "reads the snapshot before",
		"shows what is not acknowledged", "calls old revisions current", "does not find objects",
		"leaves revisions out of histories", "sends no invalidations", "overwrites without a conflict",
		"sees conflicts everywhere", "acknowledges and aborts", "acknowledges what is unknown",
		"denies what it committed", "commits what was aborted"} {
		worlds["the mirror "+lie] = propViolations{mirror: func(m propMirror) propMirror { return &propBrokenMirror{propMirror: m, lie: lie} }}
	}
	for what, lies := range worlds {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			for seed := uint64(1); seed <= 400; seed++ {
				if _, err := propPlay(t, seed, propPlan(seed), lies); err != nil {
					t.Logf("history %d: %v", seed, err)
					return
				}
			}
			t.Error("no history detected the violation")
		})
	}
}
