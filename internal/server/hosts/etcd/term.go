package etcd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// expiryPollInterval is how often Renew checks whether etcd has deleted the key of an expired
// lease.
const expiryPollInterval = 50 * time.Millisecond

// errResigned is returned by Renew after Resign.
var errResigned = errors.New("the leader lock was released")

// term implements cluster.Term.
type term struct {
	election *Election
	number   uint64
	began    time.Time
	// lease holds the current lease, or 0 after Resign. It has one slot, which is held across
	// requests.
	lease chan number
	cache *keyCache
	batch batcher

	mu      sync.Mutex // guards deposed
	deposed *storage.DeposedError
}

var _ cluster.Term = (*term)(nil)

func newTerm(s *Election, l cluster.Leader, lease number) *term {
	t := &term{election: s, number: l.Term, began: l.Led, lease: make(chan number, 1), cache: newKeyCache()}
	t.lease <- lease
	t.batch.send = t.send
	return t
}

// Number implements cluster.Term.
func (t *term) Number() uint64 { return t.number }

// check returns a *DeposedError if newest is another term, or ever was.
func (t *term) check(newest uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.deposed == nil && newest != t.number {
		t.deposed = &storage.DeposedError{Term: t.number, Newest: newest}
	}
	if t.deposed != nil {
		return t.deposed
	}
	return nil
}

// do executes a transaction on condition that the term is still current (rule H2). The responses to
// x.Failure start at index 1, after the term's.
func (t *term) do(ctx context.Context, x txn) (*txnResponse, error) { return t.batch.do(ctx, x) }

// send is like do, in a request of its own.
//
// Reading the term also ensures that the transaction has an operation. A member answers a
// transaction without operations from its local state, even if it is partitioned.
func (t *term) send(ctx context.Context, x txn) (*txnResponse, error) {
	if err := t.check(t.number); err != nil {
		return nil, err
	}
	key := t.election.termKey()
	x.Compare = append([]compare{equals(key, strconv.FormatUint(t.number, 10))}, x.Compare...)
	x.Failure = append([]op{get(key)}, x.Failure...)
	o, err := t.election.client.do(ctx, x)
	if err != nil || o.Succeeded {
		return o, err
	}
	newest, err := decodeUint(key, o.get(0))
	if err != nil {
		return nil, err
	}
	return o, t.check(newest)
}

// update replaces the value of a key with the result of next. Its updates run one at a time, so if a
// retry finds the new value, no other caller can have relied on it.
func (t *term) update(ctx context.Context, key string, next func(keyValue) ([]byte, error)) error {
	lock := t.cache.lock(key)
	select {
	case lock <- struct{}{}:
		defer func() { <-lock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for {
		have, known := t.cache.get(key)
		t.cache.forget(key)
		if !known {
			var err error
			if have, err = t.read(ctx, key); err != nil {
				return err
			}
		}
		value, err := next(have)
		if err != nil {
			return err
		}
		o, err := t.do(ctx, txn{
			Compare: []compare{unchanged(key, have.ModRevision)},
			Success: []op{store(key, value, 0)},
			Failure: []op{get(key)},
		})
		if err == nil && o.Succeeded {
			t.cache.set(key, keyValue{Value: value, ModRevision: o.Header.Revision})
		}
		if err != nil || o.Succeeded || o.retried && bytes.Equal(o.get(1).Value, value) {
			return err
		}
		// An earlier, abandoned update was applied late. It cannot apply again, so retry.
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
	c := t.election.client
	for {
		left, err := c.keepAlive(ctx, lease)
		if err != nil {
			return 0, err
		}
		st, err := t.election.state(ctx)
		if err == nil {
			err = t.check(st.term)
		}
		switch {
		case err != nil:
			return 0, err
		case st.leader.Lease == lease && left > 0:
			return left, nil
		case st.leader.Lease == lease: // expired, and etcd is about to delete the key
			backoff.Sleep(ctx, expiryPollInterval)
			continue
		case st.leader.ModRevision != 0: // reacquired by a request whose response was lost
			lease = st.leader.Lease
			continue
		case left == 0:
			if lease, err = c.grant(ctx, c.opts.Lease); err != nil {
				return 0, err
			}
		}
		_, err = t.do(ctx, txn{
			Compare: []compare{absent(t.election.leaderKey())},
			Success: []op{store(t.election.leaderKey(), []byte(st.last.Name), lease)},
		})
		if err != nil {
			return 0, err
		}
	}
}

// Describe implements cluster.Term.
func (t *term) Describe(ctx context.Context, host cluster.Host, next string) error {
	return t.update(ctx, t.election.lastKey(), func(keyValue) ([]byte, error) {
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
	case <-t.lease: // a concurrent Renew would reacquire the lock
		t.lease <- 0
	case <-ctx.Done():
		return ctx.Err()
	}
	_, err := t.do(ctx, txn{Success: []op{remove(t.election.leaderKey())}})
	return err
}
