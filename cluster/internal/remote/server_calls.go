package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

// rpcHandler is a connection on which a leader makes calls, one after the other.
type rpcHandler struct {
	*rpcConn
	session    *session
	calls      chan rpcRequest
	staged     raidstorage.StagedPack // what they have made ready; nil: nothing
	blob       raidstorage.BlobMend   // likewise
	cancelCall context.CancelFunc     // of the last one that has come; of listen
}

// rpcRequest is a message of the leader. ctx ends when it is given up.
type rpcRequest struct {
	message
	ctx context.Context
}

// serveRPC makes the calls that come on a connection, until that ends, or the use of the member has.
func (p *Server) serveRPC(nc net.Conn, v *session) {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	c := &rpcHandler{rpcConn: newRPCConn(nc, 0), session: v, calls: make(chan rpcRequest)}
	p.wg.Go(func() {
		defer cancel()
		c.readLoop(ctx)
	})
	defer func() {
		if c.staged != nil {
			_ = c.staged.End(context.Background())
		}
		if c.blob != nil {
			c.blob.Discard()
		}
	}()
	for {
		select {
		case a := <-c.calls:
			if c.send(c.handle(a)) != nil {
				return
			}
		case <-v.ctx.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

// readLoop reads what the leader says, until the connection ends.
func (c *rpcHandler) readLoop(ctx context.Context) {
	var call context.Context
	call, c.cancelCall = context.WithCancel(ctx)
	defer func() { c.cancelCall() }()
	for {
		m, err := c.receive()
		switch {
		case err != nil:
			return
		case m.Say == msgCancel:
			c.cancelCall()
			continue
		case m.Say != msgCallbackResult: // that belongs to the call before
			c.cancelCall()
			call, c.cancelCall = context.WithCancel(ctx)
		}
		select {
		case c.calls <- rpcRequest{m, call}:
		case <-ctx.Done():
			return
		}
	}
}

// handle makes a call, and says each second that it goes on.
func (c *rpcHandler) handle(a rpcRequest) message {
	over := make(chan struct{})
	var saying sync.WaitGroup
	saying.Go(func() {
		ticker := time.NewTicker(heartbeatInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				_ = c.send(message{Say: msgHeartbeat}) // who listens notices that the connection has ended
			case <-over:
				return
			}
		}
	})
	with, lists, err := c.dispatch(a)
	close(over)
	saying.Wait()
	m, failed := newMessage(msgResult, with, lists...)
	m.Error = encodeError(errors.Join(err, failed))
	return m
}

// callBack has the leader do its part in the middle of a call.
func (c *rpcHandler) callBack(ctx context.Context) ([]byte, error) {
	if err := c.send(message{Say: msgCallback}); err != nil {
		return nil, err
	}
	select {
	case a := <-c.calls:
		return a.payload, a.Error.decode()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// decide has the leader decide.
func (c *rpcHandler) decide(ctx context.Context) error {
	_, err := c.callBack(ctx)
	return err
}

// dispatch makes a call. It returns what comes with the answer.
func (c *rpcHandler) dispatch(a rpcRequest) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case opTruncate:
		return nil, nil, c.truncate(a)
	case opRepairRecord, opBlobStamp, opVerifyChecksum, opStageBlob, opPlaceBlob:
		with, err = c.repair(a)
		return with, nil, err
	case opDiskUsage:
		with, err = c.session.Room(a.ctx, false)
		return with, nil, err
	case opHasReserve:
		return c.session.prevalidate(nil, reserveSize), nil, nil
	}
	return c.pack(a)
}

func (c *rpcHandler) truncate(a rpcRequest) error {
	var cut truncateArgs
	if err := a.decode(&cut); err != nil {
		return err
	}
	err := c.session.TruncateAfter(a.ctx, cut.TID, cut.Last)
	if err == nil && cut.TID < cut.Last { // see borrowed.TruncateAfter
		c.session.redialing.Store(true)
	}
	return err
}

// packOptions returns the options of a call.
func (a rpcRequest) packOptions() (raidstorage.PackOptions, error) {
	var p packArgs
	err := a.decode(&p)
	return raidstorage.PackOptions{Through: p.Through, GC: p.GC, Decided: p.Decided, Garbage: a.list(0)}, err
}

// pack makes a call that belongs to a pack.
func (c *rpcHandler) pack(a rpcRequest) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case opRelinked, opCatchUp, opSwitch, opEndPack:
		if c.staged == nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no pack was staged on this connection"}
		}
		return c.packStep(a)
	case opPack, opFindGarbage, opFindKept, opEstimatePack, opStagePack:
	default:
		return nil, nil, fmt.Errorf("unknown call %q: the hosts have different versions", a.Say)
	}
	opts, err := a.packOptions()
	if err != nil {
		return nil, nil, err
	}
	lists = make([][]raidstorage.OID, 2)
	switch a.Say {
	case opPack:
		return nil, nil, c.session.Pack(a.ctx, opts)
	case opFindGarbage:
		lists[0], err = c.session.FindGarbage(a.ctx, opts.Through, c.decide)
	case opFindKept:
		lists[0], lists[1], err = c.session.FindKept(a.ctx, opts.Through, c.decide)
	case opEstimatePack:
		with, err = c.session.EstimatePack(a.ctx, opts)
	case opStagePack:
		if c.staged != nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a pack is already staged on this connection"}
		}
		var staged raidstorage.StagedPack
		if staged, err = c.session.StagePack(a.ctx, opts); err == nil {
			c.staged = staged
		}
	}
	return with, lists, err
}

// packStep makes the next step of a pack that was made ready.
func (c *rpcHandler) packStep(a rpcRequest) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case opRelinked:
		var after raidstorage.TID
		var linked []raidstorage.OID
		if err = a.decode(&after); err == nil {
			linked, err = c.staged.Relinked(a.ctx, after, c.decide)
		}
		return nil, [][]raidstorage.OID{linked}, err
	case opCatchUp:
		err = c.staged.CatchUp(a.ctx)
	case opSwitch:
		err = c.staged.Switch(a.ctx)
	case opEndPack:
		err = c.staged.End(context.WithoutCancel(a.ctx))
	}
	return nil, nil, err
}

// repair makes a call that belongs to a repair.
func (c *rpcHandler) repair(a rpcRequest) (with any, err error) {
	if a.Say == opPlaceBlob {
		return c.place(a)
	}
	var r recordArgs
	if err := a.decode(&r); err != nil {
		return nil, err
	}
	switch a.Say {
	case opBlobStamp:
		return c.session.BlobStamp(a.ctx, r.OID, r.TID)
	case opVerifyChecksum:
		if !r.With {
			return c.session.Prove(a.ctx, r.TID, nil)
		}
		return c.session.Prove(a.ctx, r.TID, &raidstorage.Record{OID: r.OID, Data: a.payload})
	case opRepairRecord:
		half := len(a.payload) / 2
		return c.session.MendRecord(a.ctx, r.OID, r.TID, a.payload[:half], a.payload[half:])
	}
	if c.blob != nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a blob is already staged on this connection"}
	}
	staged, err := c.session.StageBlob(a.ctx, r.OID, r.TID, r.Good, &blobReader{handler: c, ctx: a.ctx})
	if err == nil {
		c.blob = staged
	}
	return nil, err
}

// place puts the staged blob in its place.
func (c *rpcHandler) place(a rpcRequest) (with any, err error) {
	var damaged string
	if err := a.decode(&damaged); err != nil {
		return nil, err
	}
	if c.blob == nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no blob was staged on this connection"}
	}
	return c.blob.Place(a.ctx, damaged)
}

// blobReader reads a blob from the leader, who sends a piece each time that it is asked.
type blobReader struct {
	handler *rpcHandler
	ctx     context.Context
	buf     []byte
	err     error
}

// Read implements io.Reader.
func (p *blobReader) Read(to []byte) (int, error) {
	if len(p.buf) == 0 && p.err == nil {
		if p.buf, p.err = p.handler.callBack(p.ctx); p.err == nil && len(p.buf) == 0 {
			p.err = io.EOF
		}
	}
	n := copy(to, p.buf)
	p.buf = p.buf[n:]
	if n == 0 && len(to) > 0 {
		return 0, p.err
	}
	return n, nil
}
