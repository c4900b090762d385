package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// heartbeatTTL is how long a host is listed after its last heartbeat.
const heartbeatTTL = 5 * time.Second

// Election is a leader lock stored in etcd. It implements [cluster.Election]. Use [New] to create one.
type Election struct {
	client *client
	prefix string // of all keys
	// heartbeat holds this host's stored announcement. It has one slot, which is held across
	// requests.
	heartbeat chan announcement
	unlisted  *unlistedMembers // a pointer, so that Election stays comparable
	outages   *outages
}

// announcement is a host's key, its value, and the lease that keeps it alive.
type announcement struct {
	key   string
	value string
	lease number
}

var _ cluster.Election = (*Election)(nil)

// New returns the leader lock that o describes, without contacting etcd. It returns a
// [*storage.InvalidError] for each invalid option, joined.
func New(o Options) (*Election, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	s := &Election{
		client:    newClient(o),
		prefix:    "/zeoraid/" + url.PathEscape(o.Cluster) + "/",
		heartbeat: make(chan announcement, 1),
		unlisted:  new(unlistedMembers),
	}
	s.outages = &outages{lease: s.client.opts.Lease, answered: time.Now()}
	s.heartbeat <- announcement{}
	return s, nil
}

func (s *Election) leaderKey() string { return s.prefix + "leader" }
func (s *Election) lastKey() string   { return s.prefix + "last" }
func (s *Election) termKey() string   { return s.prefix + "term" }
func (s *Election) hostsKey() string  { return s.prefix + "hosts/" }

// state is the state of the leader lock.
type state struct {
	term     uint64
	last     cluster.Leader
	leader   keyValue // ModRevision is 0 if there is no leader
	revision number
}

// stateOps returns the operations that read the state. decodeState decodes their responses,
// starting at index i.
func (s *Election) stateOps() []op {
	return []op{get(s.termKey()), get(s.lastKey()), get(s.leaderKey())}
}

func (s *Election) decodeState(o *txnResponse, i int) (st state, err error) {
	if st.term, err = decodeUint(s.termKey(), o.get(i)); err != nil {
		return state{}, err
	}
	if err := decode(s.lastKey(), o.get(i+1), &st.last); err != nil {
		return state{}, err
	}
	st.leader, st.revision = o.get(i+2), o.Header.Revision
	return st, nil
}

func (s *Election) state(ctx context.Context) (state, error) {
	o, err := s.client.do(ctx, txn{Success: s.stateOps()})
	if err != nil {
		return state{}, err
	}
	s.outages.recordAnswer()
	return s.decodeState(o, 0)
}

// decodeUint decodes a decimal value. A missing key counts as 0.
func decodeUint(key string, p keyValue) (uint64, error) {
	if p.ModRevision == 0 {
		return 0, nil
	}
	n, err := strconv.ParseUint(string(p.Value), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("decode etcd key %s: %w", key, err)
	}
	return n, nil
}

// decode decodes a JSON value. A missing key leaves into unchanged.
func decode(key string, p keyValue, into any) error {
	if p.ModRevision == 0 {
		return nil
	}
	if err := json.Unmarshal(p.Value, into); err != nil {
		return fmt.Errorf("decode etcd key %s: %w", key, err)
	}
	return nil
}

// Leader implements [cluster.Election].
func (s *Election) Leader(ctx context.Context) (cluster.Leader, error) {
	st, err := s.state(ctx)
	if err != nil || st.leader.ModRevision == 0 {
		return cluster.Leader{}, err
	}
	return st.last, nil
}

// Last implements [cluster.Election].
func (s *Election) Last(ctx context.Context) (cluster.Leader, error) {
	st, err := s.state(ctx)
	return st.last, err
}

// Take implements [cluster.Election]. If a response is lost, the lease ID shows whether this call
// acquired the lock.
func (s *Election) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	if st.leader.ModRevision != 0 {
		return nil, &cluster.TakenError{Leader: st.last}
	}
	if after != cluster.AnyTerm && after != st.term {
		return nil, &cluster.TakenError{}
	}
	lease, err := s.client.grant(ctx, s.client.opts.Lease)
	if err != nil {
		return nil, err
	}
	for {
		next := cluster.Leader{Host: host, Term: st.term + 1, Led: time.Now().UTC()}
		value, err := json.Marshal(next)
		if err != nil {
			return nil, err
		}
		same := equals(s.termKey(), strconv.FormatUint(st.term, 10))
		if st.term == 0 {
			same = absent(s.termKey())
		}
		o, err := s.client.do(ctx, txn{
			Compare: []compare{absent(s.leaderKey()), same},
			Success: []op{
				store(s.leaderKey(), []byte(host.Name), lease),
				store(s.termKey(), strconv.AppendUint(nil, next.Term, 10), 0),
				store(s.lastKey(), value, 0),
			},
			Failure: s.stateOps(),
		})
		if err != nil {
			return nil, err
		}
		if o.Succeeded {
			return newTerm(s, next, lease), nil
		}
		if st, err = s.decodeState(o, 0); err != nil {
			return nil, err
		}
		switch {
		case st.leader.Lease == lease:
			return newTerm(s, st.last, lease), nil
		case st.leader.ModRevision != 0:
			return nil, &cluster.TakenError{Leader: st.last}
		case after != cluster.AnyTerm:
			return nil, &cluster.TakenError{} // another term has begun and ended
		}
	}
}

// Free implements [cluster.Election]. It has no effect if a new term begins during the call.
func (s *Election) Free(ctx context.Context, died cluster.Host) error {
	l, err := s.Leader(ctx)
	if err != nil || l.Name != died.Name || !l.Since.Equal(died.Since) {
		return err
	}
	err = newTerm(s, l, 0).Resign(ctx)
	if _, another := errors.AsType[*storage.DeposedError](err); another {
		return nil
	}
	return err
}

// Wait implements [cluster.Election]. It watches the leader's key, and also polls three times per lease
// period, because the etcd server that it watches may be partitioned. Just after an outage of etcd, it
// gives the last leader a moment to reacquire a lock that has expired.
func (s *Election) Wait(ctx context.Context) error {
	for early, deferred := false, false; ; {
		st, err := s.state(ctx)
		if err != nil {
			return err
		}
		if st.leader.ModRevision == 0 {
			grace := s.outages.graceLeft()
			if grace <= 0 || st.term == 0 || deferred { // only once, in case every answer is late
				return nil
			}
			if err := backoff.Sleep(ctx, grace); err != nil {
				return err
			}
			deferred = true
			continue
		}
		deferred = false
		soon, cancel := context.WithTimeout(ctx, s.client.opts.Lease/3)
		if !s.watchLeader(soon, st.revision+1) && early {
			<-soon.Done() // watches keep failing, so only poll
		}
		early = soon.Err() == nil
		cancel()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// watchLeader returns true when the leader's key has changed at revision from or later, and false
// when the watch fails or ctx is done.
func (s *Election) watchLeader(ctx context.Context, from number) bool {
	body, err := json.Marshal(map[string]any{"create_request": struct {
		Key  []byte `json:"key"`
		From number `json:"start_revision"`
	}{[]byte(s.leaderKey()), from}})
	if err != nil {
		return false
	}
	endpoints, at, token := s.client.current()
	if len(endpoints) == 0 {
		return false
	}
	response, err := s.client.post(ctx, endpoints[at], "watch", token, body)
	if err != nil {
		return false
	}
	defer response.Close()
	for d := json.NewDecoder(io.LimitReader(response, maxResponse)); ; {
		var previous struct {
			Result struct {
				Events   []struct{} `json:"events"`
				Canceled bool       `json:"canceled"`
			} `json:"result"`
			Error json.RawMessage `json:"error"`
		}
		if err := d.Decode(&previous); err != nil || previous.Result.Canceled || previous.Error != nil {
			return false
		}
		if len(previous.Result.Events) > 0 {
			return true
		}
	}
}

// Attend implements [cluster.Election]. While host is unchanged, Attend only renews its lease, which
// causes no write in etcd.
func (s *Election) Attend(ctx context.Context, host cluster.Host) error {
	value, err := json.Marshal(host)
	if err != nil {
		return err
	}
	var a announcement
	select {
	case a = <-s.heartbeat:
	case <-ctx.Done():
		return ctx.Err()
	}
	next := announcement{} // after an error, the next call starts afresh
	defer func() { s.heartbeat <- next }()
	left, err := s.client.keepAlive(ctx, a.lease)
	if err != nil {
		return err
	}
	now := announcement{key: s.hostsKey() + url.PathEscape(host.Name), value: string(value), lease: a.lease}
	if left == 0 {
		if now.lease, err = s.client.grant(ctx, heartbeatTTL); err != nil {
			return err
		}
	}
	if now != a {
		if _, err := s.client.do(ctx, txn{Success: []op{store(now.key, value, now.lease)}}); err != nil {
			return err
		}
	}
	next = now
	return nil
}

// Hosts implements [cluster.Election].
func (s *Election) Hosts(ctx context.Context) ([]cluster.Host, error) {
	var f rangeResponse
	if _, err := s.client.call(ctx, "kv/range", below(s.hostsKey()), &f); err != nil {
		return nil, err
	}
	var hosts []cluster.Host
	var errs []error
	for _, p := range f.Kvs {
		var h cluster.Host
		if err := decode(string(p.Key), p, &h); err != nil {
			errs = append(errs, err)
			continue
		}
		hosts = append(hosts, h)
	}
	slices.SortFunc(hosts, func(a, b cluster.Host) int { return strings.Compare(a.Name, b.Name) })
	return hosts, errors.Join(errs...)
}
