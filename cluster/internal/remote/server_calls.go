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

// rpcHandler executes the calls of one RPC connection, one at a time.
type rpcHandler struct {
	*rpcConn
	session    *session
	calls      chan rpcRequest
	staged     raidstorage.StagedPack // the pack staged on this connection, if any
	blob       raidstorage.BlobMend   // the blob staged on this connection, if any
	cancelCall context.CancelFunc     // cancels the latest call; used only by readLoop
}

// rpcRequest is a message from the leader, with the context of the call that it belongs to.
type rpcRequest struct {
	message
	ctx context.Context
}

// serveRPC executes calls until the connection ends or the session is revoked.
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

// readLoop receives messages until the connection ends.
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
		case m.Say != msgCallbackResult: // a callback result belongs to the current call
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

// handle executes a call and returns its result. It sends heartbeats meanwhile.
func (c *rpcHandler) handle(a rpcRequest) message {
	over := make(chan struct{})
	var saying sync.WaitGroup
	saying.Go(func() {
		ticker := time.NewTicker(heartbeatInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				_ = c.send(message{Say: msgHeartbeat}) // readLoop notices a broken connection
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

// callBack invokes the leader's callback for the current call, and returns its payload.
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

// decide invokes a callback that has no payload.
func (c *rpcHandler) decide(ctx context.Context) error {
	_, err := c.callBack(ctx)
	return err
}

// dispatch executes a call and returns the contents of its result.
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
	if err == nil && cut.TID < cut.Last { // see client.TruncateAfter
		c.session.redialing.Store(true)
	}
	return err
}

func (a rpcRequest) packOptions() (raidstorage.PackOptions, error) {
	var p packArgs
	err := a.decode(&p)
	return raidstorage.PackOptions{Through: p.Through, GC: p.GC, Decided: p.Decided, Garbage: a.list(0)}, err
}

// pack executes the calls that belong to a pack.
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

// packStep executes a step of the staged pack.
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

// repair executes the calls that belong to verification and repair.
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

// place replaces the damaged blob with the staged one.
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

// blobReader reads a blob from the leader, one chunk per callback.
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
