package remote

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// A leader reserves space on another host with opReserve, on a connection that it keeps for this
// purpose. The host holds the latest reservation until the next one, opRelease, or the end of the
// connection. A host that is shutting down refuses new reservations and waits for the release,
// because the leader's prepared transactions have yet to vote there (rule A7).

// releaseDelay is how long a leader keeps an unused reservation, so that steady commits need no
// opRelease.
const releaseDelay = 100 * time.Millisecond

// reserveArgs are the arguments of opReserve. Its lists are the oids and the serials of the stored
// objects, and then those of the checked ones. The lists of the result are the rejected objects and
// the last tid.
type reserveArgs struct{ Size int64 }

func reserveMessage(plans []storage.Plan, size int64) (message, error) {
	lists := make([][]storage.OID, 4)
	for _, p := range plans {
		i := 0
		if p.Check {
			i = 2
		}
		lists[i], lists[i+1] = append(lists[i], p.OID), append(lists[i+1], storage.OID(p.Serial))
	}
	return newMessage(opReserve, reserveArgs{size}, lists...)
}

// plans is the inverse of reserveMessage.
func (m message) plans() (plans []storage.Plan, err error) {
	for _, i := range []int{0, 2} {
		oids, serials := m.list(i), m.list(i+1)
		if len(oids) != len(serials) {
			return nil, &storage.InvalidError{Op: m.Op, Reason: "the numbers of objects and serials differ"}
		}
		for j, oid := range oids {
			plans = append(plans, storage.Plan{OID: oid, Serial: storage.TID(serials[j]), Check: i == 2})
		}
	}
	return plans, nil
}

// reservations is the leader's side of the reservations on one host.
type reservations struct {
	conn chan *rpcConn // holds the connection, or nil, while no call uses it

	mu    sync.Mutex // guards the fields below
	count int        // reservations that have not been released
	timer *time.Timer
}

// Reserve implements storage.Reserver. It also makes a round trip on the ZEO connection, which the
// votes will use.
func (c *client) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	if voter != storage.Storage(c) {
		return storage.Reservation{}, &storage.UnsupportedError{Storage: voter.Name(), Capability: capReserve}
	}
	m, err := reserveMessage(plans, size)
	if err != nil {
		return storage.Reservation{}, err
	}
	c.reserved.mu.Lock()
	c.reserved.count++
	c.reserved.mu.Unlock()
	var check sync.WaitGroup
	var checkErr error
	check.Go(func() { checkErr = c.Check(ctx) })
	m, err = c.withReserveConn(ctx, func(ctx context.Context, conn **rpcConn) (_ message, err error) {
		if *conn == nil {
			if *conn, err = c.dialRPC(ctx, capReserve); err != nil {
				return m, err
			}
		}
		return (*conn).call(ctx, m, nil)
	})
	check.Wait()
	if err = errors.Join(err, checkErr); err != nil {
		c.release()
		return storage.Reservation{}, err
	}
	r := storage.Reservation{Rejected: m.list(0), Release: c.release}
	if last := m.list(1); len(last) == 1 {
		r.Last = storage.TID(last[0])
	}
	return r, nil
}

// withReserveConn gives call exclusive use of the connection for reservations. A connection that
// has failed is dropped. After an error from the host it stays, and so does the last reservation.
func (c *client) withReserveConn(ctx context.Context, call func(context.Context, **rpcConn) (message, error)) (message, error) {
	return withCall(ctx, c, func(ctx context.Context) (message, error) {
		select {
		case conn := <-c.reserved.conn:
			defer func() { c.reserved.conn <- conn }()
			m, err := call(ctx, &conn)
			if _, lost := errors.AsType[*noResponseError](err); lost && conn != nil {
				conn.abort()
				conn = nil
			}
			return m, err
		case <-ctx.Done():
			return message{}, ctx.Err()
		}
	})
}

// release ends one reservation. After the last one, it schedules releaseUnused.
func (c *client) release() {
	r := &c.reserved
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.count--; {
	case r.count > 0:
	case r.timer == nil:
		r.timer = time.AfterFunc(releaseDelay, c.releaseUnused)
	default:
		r.timer.Reset(releaseDelay)
	}
}

// releaseUnused releases the host's reservation unless it is in use again. If the call fails, the
// connection ends, which has the same effect.
func (c *client) releaseUnused() {
	_, _ = c.withReserveConn(c.ctx, func(ctx context.Context, conn **rpcConn) (message, error) {
		c.reserved.mu.Lock()
		unused := c.reserved.count == 0
		c.reserved.mu.Unlock()
		if !unused || *conn == nil {
			return message{}, nil
		}
		return (*conn).call(ctx, message{Op: opRelease}, nil)
	})
}

// close closes the connection. No call is in progress, and none can begin.
func (r *reservations) close() {
	select {
	case conn := <-r.conn:
		if conn != nil {
			conn.abort()
		}
	default: // closed before
	}
}

// reserve executes opReserve.
func (h *rpcHandler) reserve(req rpcRequest) (lists [][]storage.OID, err error) {
	var args reserveArgs
	plans, err := req.plans()
	if err = errors.Join(err, req.decode(&args)); err != nil {
		return nil, err
	}
	// The leader's limits may be higher. This host would reject the data, or need a temporary file.
	for _, limit := range []int64{h.zeo.MaxFrameBytes, h.zeo.StageMemoryBytes, h.zeo.MemoryBytes} {
		if limit > 0 && args.Size > limit {
			return nil, &storage.InvalidError{Op: opReserve, Reason: fmt.Sprintf("%d bytes exceed this host's limit of %d", args.Size, limit)}
		}
	}
	r, err := h.session.Reserve(req.ctx, h.session, plans, args.Size)
	if err != nil {
		return nil, err
	}
	h.hold(r.Release)
	return [][]storage.OID{r.Rejected, {storage.OID(r.Last)}}, nil
}

// hold replaces the connection's reservation. release is nil for none.
func (h *rpcHandler) hold(release func()) {
	if h.release != nil {
		h.release()
	}
	h.release = release
}

// Reserve implements storage.Reserver.
func (s *session) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	if own, ok := voter.(*loadStarterSession); ok {
		voter = own.session
	}
	s.mu.Lock()
	refused := voter != storage.Storage(s) || s.stopping
	if !refused {
		s.reservations.Add(1)
	}
	s.mu.Unlock()
	if refused {
		return storage.Reservation{}, &storage.UnsupportedError{Storage: voter.Name(), Capability: capReserve}
	}
	r, err := writeAs(ctx, s, func(ctx context.Context, r storage.Reserver) (storage.Reservation, error) {
		return r.Reserve(ctx, s.storage, plans, size)
	})
	if err != nil {
		s.reservations.Done()
		return r, err
	}
	return storage.Reservation{Rejected: r.Rejected, Last: r.Last, Release: func() {
		r.Release()
		s.reservations.Done()
	}}, nil
}

// awaitReservations refuses new reservations, and waits until the others have been released.
func (s *session) awaitReservations() {
	s.mu.Lock()
	s.stopping = true
	s.mu.Unlock()
	s.reservations.Wait()
}
