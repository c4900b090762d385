package etcd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// expiryPollInterval is the pause before it is asked again whether a lease that has ended has freed the
// seat.
const expiryPollInterval = 50 * time.Millisecond

// errResigned is what Renew returns when the seat was given up.
var errResigned = errors.New("the leader lock was released")

// term implements cluster.Term.
type term struct {
	seat   *Seat
	number uint64
	began  time.Time
	// lease has the present lease, 0 if the seat was given up. It is one slot, held across
	// requests.
	lease    chan number
	updating chan struct{} // one slot, held by change

	mu      sync.Mutex // guards refusal
	deposed *raidstorage.DeposedError
}

var _ cluster.Term = (*term)(nil)

func newTerm(s *Seat, l cluster.Leader, lease number) *term {
	t := &term{seat: s, number: l.Term, began: l.Led, lease: make(chan number, 1), updating: make(chan struct{}, 1)}
	t.lease <- lease
	return t
}

// Number implements cluster.Term.
func (t *term) Number() uint64 { return t.number }

// check returns a *DeposedError if newest is another term. That is for good.
func (t *term) check(newest uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.deposed == nil && newest != t.number {
		t.deposed = &raidstorage.DeposedError{Term: t.number, Newest: newest}
	}
	if t.deposed != nil {
		return t.deposed
	}
	return nil
}

// do does a transaction that compares the term, too. What Failure finds comes after the term,
// from 1 on. There is always something to find: a transaction without any operation is answered by
// the server that is asked from what it has itself, though it may be cut off from the others.
func (t *term) do(ctx context.Context, x txn) (*txnResponse, error) {
	if err := t.check(t.number); err != nil {
		return nil, err
	}
	key := t.seat.termKey()
	x.Compare = append([]compare{equals(key, strconv.FormatUint(t.number, 10))}, x.Compare...)
	x.Failure = append([]op{get(key)}, x.Failure...)
	o, err := t.seat.client.do(ctx, x)
	if err != nil || o.Succeeded {
		return o, err
	}
	newest, err := decodeUint(key, o.get(0))
	if err != nil {
		return nil, err
	}
	return o, t.check(newest)
}

// update puts in place of a key's value what next makes of it. There is one change at a time: if
// the answer was lost, and the new value is there, nobody else can rely on it.
func (t *term) update(ctx context.Context, key string, next func(keyValue) ([]byte, error)) error {
	select {
	case t.updating <- struct{}{}:
		defer func() { <-t.updating }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		o, err := t.do(ctx, txn{Success: []op{get(key)}})
		if err != nil {
			return err
		}
		have := o.get(0)
		value, err := next(have)
		if err != nil {
			return err
		}
		o, err = t.do(ctx, txn{
			Compare: []compare{unchanged(key, have.ModRevision)},
			Success: []op{store(key, value, 0)},
			Failure: []op{get(key)},
		})
		if err != nil || o.Succeeded || o.retried && bytes.Equal(o.get(1).Value, value) {
			return err
		}
		// What was given up earlier has come late. It changes nothing from now on.
	}
}

// Renew implements cluster.Term.
func (t *term) Renew(ctx context.Context) (time.Duration, error) {
	var lease number
	select {
	case lease = <-t.lease:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	defer func() { t.lease <- lease }()
	if lease == 0 {
		return 0, errResigned
	}
	c := t.seat.client
	for {
		left, err := c.keepAlive(ctx, lease)
		if err != nil {
			return 0, err
		}
		st, err := t.seat.state(ctx)
		if err == nil {
			err = t.check(st.term)
		}
		switch {
		case err != nil:
			return 0, err
		case st.leader.Lease == lease && left > 0:
			return left, nil
		case st.leader.Lease == lease: // it has ended, and etcd is about to free the seat
			backoff.Sleep(ctx, expiryPollInterval)
			continue
		case st.leader.ModRevision != 0: // taken again, and the answer was lost
			lease = st.leader.Lease
			continue
		case left == 0:
			if lease, err = c.grant(ctx, c.opts.Lease); err != nil {
				return 0, err
			}
		}
		_, err = t.do(ctx, txn{
			Compare: []compare{absent(t.seat.leaderKey())},
			Success: []op{store(t.seat.leaderKey(), []byte(st.last.Name), lease)},
		})
		if err != nil {
			return 0, err
		}
	}
}

// Describe implements cluster.Term.
func (t *term) Describe(ctx context.Context, host cluster.Host, next string) error {
	return t.update(ctx, t.seat.lastKey(), func(keyValue) ([]byte, error) {
		return json.Marshal(cluster.Leader{Host: host, Term: t.number, Led: t.began, Next: next})
	})
}

// Confirm implements cluster.Term.
func (t *term) Confirm(ctx context.Context) error {
	_, err := t.do(ctx, txn{})
	return err
}

// Resign implements cluster.Term.
func (t *term) Resign(ctx context.Context) error {
	select {
	case <-t.lease: // a Renew under way would take the seat again
		t.lease <- 0
	case <-ctx.Done():
		return ctx.Err()
	}
	_, err := t.do(ctx, txn{Success: []op{remove(t.seat.leaderKey())}})
	return err
}
