package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// rpcHandler executes the calls of one RPC connection, one at a time.
type rpcHandler struct {
	*rpcConn
	life       context.Context   // of the session or client; its cause ends a stream
	session    *session          // nil on a leader
	peers      heal.Peers        // only on a leader; see peers.go
	zeo        *zeoserver.Config // of the server on which the session's transactions vote
	calls      chan rpcRequest
	staged     storage.StagedPack // the pack staged on this connection, if any
	blob       storage.BlobMend   // the blob staged on this connection, if any
	saved      savedBlobs
	inventory  inventory.Inventory // the inventory taken on this connection, if any
	release    func()              // releases the reservation of this connection, if any
	cancelCall context.CancelFunc  // cancels the latest call; used only by readLoop
}

// rpcRequest is a message from the leader, with the context of the call that it belongs to.
type rpcRequest struct {
	message
	ctx    context.Context
	credit *credit // of the call, if it is a stream
}

// serveRPC executes calls until the connection ends or the session is revoked.
func (s *Server) serveRPC(nc net.Conn, sess *session) {
	h := &rpcHandler{rpcConn: newRPCConn(nc, 0), life: sess.ctx, session: sess, zeo: &s.cfg.ZEO}
	h.serve(s.ctx, &s.wg)
}

// serve executes calls until the connection, ctx or h.life ends. The caller must then close the connection, which
// ends the goroutine that owner waits for.
func (h *rpcHandler) serve(ctx context.Context, owner *sync.WaitGroup) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	h.calls = make(chan rpcRequest)
	owner.Go(func() {
		defer cancel()
		h.readLoop(ctx)
	})
	defer func() {
		h.hold(nil)
		if h.staged != nil {
			_ = h.staged.End(context.Background())
		}
		if h.blob != nil {
			h.blob.Discard()
		}
		if h.inventory != nil {
			h.inventory.Close()
		}
	}()
	for {
		select {
		case req := <-h.calls:
			if h.send(h.handle(req)) != nil {
				return
			}
		case <-h.life.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

// readLoop receives messages until the connection ends.
func (h *rpcHandler) readLoop(ctx context.Context) {
	var call context.Context
	call, h.cancelCall = context.WithCancel(ctx)
	defer func() { h.cancelCall() }()
	granted := newCredit(0)
	for {
		m, err := h.receive()
		switch {
		case err != nil:
			return
		case m.Op == msgCancel:
			h.cancelCall()
			continue
		case m.Op == msgCredit:
			granted.add(m)
			continue
		case m.Op != msgCallbackResult: // a callback result belongs to the current call
			h.cancelCall()
			call, h.cancelCall = context.WithCancel(ctx)
			granted = newCredit(m.Credit)
		}
		select {
		case h.calls <- rpcRequest{m, call, granted}:
		case <-ctx.Done():
			return
		}
	}
}

// handle executes a call and returns its result. It sends heartbeats meanwhile.
func (h *rpcHandler) handle(req rpcRequest) message {
	var progressed atomic.Bool
	req.ctx = deadline.Observe(req.reading(req.ctx), func() { progressed.Store(true) })
	over := make(chan struct{})
	var heartbeats sync.WaitGroup
	heartbeats.Go(func() {
		ticker := time.NewTicker(heartbeatInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				_ = h.send(message{Op: msgHeartbeat, Progress: progressed.Swap(false)}) // readLoop notices a broken connection
			case <-over:
				return
			}
		}
	})
	with, lists, err := h.dispatch(req)
	verifies := req.Direct || req.mode() == heal.Repairing && (req.examines() || req.Op == opAdopt)
	if h.session != nil && verifies {
		h.session.peers.flush(req.ctx) // a verification reports the faults of its reads
	}
	close(over)
	heartbeats.Wait()
	m, failed := newMessage(msgResult, with, lists...)
	m.Error = encodeError(errors.Join(err, failed))
	if damage := heal.DamageOf(err); damage != nil && req.Copying {
		m.setDamage(damage)
	}
	return m
}

// callBack invokes the leader's callback for the current call, and returns its payload.
func (h *rpcHandler) callBack(ctx context.Context) ([]byte, error) {
	if err := h.send(message{Op: msgCallback}); err != nil {
		return nil, err
	}
	select {
	case req := <-h.calls:
		if err := req.err(); err != nil {
			return nil, err
		}
		return req.payload, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// decide invokes a callback that has no payload.
func (h *rpcHandler) decide(ctx context.Context) error {
	_, err := h.callBack(ctx)
	return err
}

// dispatch executes a call and returns the contents of its result.
func (h *rpcHandler) dispatch(req rpcRequest) (with any, lists [][]storage.OID, err error) {
	if h.peers != nil {
		with, err = h.servePeers(req)
		return with, nil, err
	}
	switch req.Op {
	case opReadLog, opLoad, opReadBlob:
		with, err = h.read(req, h.session)
		return with, nil, err
	case opCoverage:
		with, err = h.session.Coverage(req.ctx)
		return with, nil, err
	case opAdopt:
		with, err = h.adopt(req)
		return with, nil, err
	case opCheckFiles:
		return true, nil, h.session.CheckFiles(req.ctx)
	case opFingerprint, opPackHorizon:
		with, err = h.inspect(req)
		return with, nil, err
	case opAppend:
		return nil, nil, h.appendLog(req)
	case opPrefix, opReadBytes, opAppendBytes:
		with, err = h.copyBytes(req)
		return with, nil, err
	case opTruncate:
		return nil, nil, h.truncate(req)
	case opRepairRecord, opCertify, opBlobStamp, opVerifyChecksum, opStageBlob, opPlaceBlob:
		with, err = h.repair(req)
		return with, nil, err
	case opTakeInventory, opScanInventory, opListInventory:
		return h.serveInventory(req)
	case opDiskUsage:
		with, err = h.diskUsage(req)
		return with, nil, err
	case opProbeDisk:
		// Most faults are left to the next vote. Reporting them would make the leader reopen even its last
		// backend, whose file may exist only while it is open.
		checker, err := storage.Can[storage.Checker](h.session.storage)
		mustReopen := err == nil && errors.Is(checker.Check(req.ctx), rescue.ErrBack)
		return !mustReopen, nil, nil
	case opReserve:
		lists, err := h.reserve(req)
		return nil, lists, err
	case opRelease:
		h.hold(nil)
		return nil, nil, nil
	}
	return h.pack(req)
}

func (h *rpcHandler) diskUsage(req rpcRequest) (storage.Room, error) {
	var args diskUsageArgs
	if err := req.decode(&args); err != nil {
		return storage.Room{}, err
	}
	return h.session.Room(req.ctx, args.CountBlobs)
}

func (h *rpcHandler) truncate(req rpcRequest) error {
	var cut truncateArgs
	if err := req.decode(&cut); err != nil {
		return err
	}
	err := h.session.TruncateAfter(req.ctx, cut.TID, cut.Last)
	if err == nil && cut.TID < cut.Last { // see client.TruncateAfter
		h.session.redialing.Store(true)
	}
	return err
}

// pack executes the calls that belong to a pack.
func (h *rpcHandler) pack(req rpcRequest) (with any, lists [][]storage.OID, err error) {
	switch req.Op {
	case opRelinked, opCatchUp, opSwitch, opEndPack:
		if h.staged == nil {
			return nil, nil, &storage.InvalidError{Op: req.Op, Reason: "no pack was staged on this connection"}
		}
		return h.packStep(req)
	case opPack, opFindGarbage, opFindKept, opEstimatePack, opStagePack:
	default:
		return nil, nil, fmt.Errorf("unknown call %q: the hosts have different versions", req.Op)
	}
	var args packArgs
	if err := req.decode(&args); err != nil {
		return nil, nil, err
	}
	opts := storage.PackOptions{Through: args.Through, GC: args.GC, Decided: args.Decided, Garbage: req.list(0)}
	req.ctx = olddata.Repeating(req.ctx, !args.Fresh)
	lists = make([][]storage.OID, 2)
	switch req.Op {
	case opPack:
		return nil, nil, h.session.Pack(req.ctx, opts)
	case opFindGarbage:
		ctx, nonPickles := nonpickle.Watch(req.ctx)
		lists[0], err = h.session.FindGarbage(ctx, opts.Through, h.decide)
		with = nonPickles()
	case opFindKept:
		ctx, nonPickles := nonpickle.Watch(req.ctx)
		lists[0], lists[1], err = h.session.FindKept(ctx, opts.Through, h.decide)
		with = nonPickles()
	case opEstimatePack:
		with, err = h.session.EstimatePack(req.ctx, opts)
	case opStagePack:
		if h.staged != nil {
			return nil, nil, &storage.InvalidError{Op: req.Op, Reason: "a pack is already staged on this connection"}
		}
		var staged storage.StagedPack
		if staged, err = h.session.StagePack(req.ctx, opts); err == nil {
			h.staged = staged
		}
	}
	return with, lists, err
}

// packStep executes a step of the staged pack.
func (h *rpcHandler) packStep(req rpcRequest) (with any, lists [][]storage.OID, err error) {
	switch req.Op {
	case opRelinked:
		var after storage.TID
		var linked []storage.OID
		if err = req.decode(&after); err == nil {
			linked, err = h.staged.Relinked(req.ctx, after, h.decide)
		}
		return nil, [][]storage.OID{linked}, err
	case opCatchUp:
		err = h.staged.CatchUp(req.ctx)
	case opSwitch:
		err = h.staged.Switch(req.ctx)
	case opEndPack:
		err = h.staged.End(context.WithoutCancel(req.ctx))
	}
	return nil, nil, err
}

// repair executes the calls that belong to verification and repair.
func (h *rpcHandler) repair(req rpcRequest) (with any, err error) {
	if req.Op == opPlaceBlob {
		return h.place(req)
	}
	var r recordArgs
	if err := req.decode(&r); err != nil {
		return nil, err
	}
	switch req.Op {
	case opBlobStamp:
		return h.session.BlobStamp(req.ctx, r.OID, r.TID)
	case opVerifyChecksum:
		if !r.With {
			return h.session.Prove(req.ctx, r.TID, nil)
		}
		return h.session.Prove(req.ctx, r.TID, &storage.Record{OID: r.OID, Data: req.payload})
	case opCertify:
		return nil, h.session.Certify(req.ctx, r.TID)
	case opRepairRecord:
		half := len(req.payload) / 2
		return h.session.MendRecord(req.ctx, r.OID, r.TID, req.payload[:half], req.payload[half:])
	}
	if h.blob != nil {
		return nil, &storage.InvalidError{Op: req.Op, Reason: "a blob is already staged on this connection"}
	}
	staged, err := h.session.StageBlob(req.ctx, r.OID, r.TID, r.Good, &blobReader{handler: h, ctx: req.ctx})
	if err == nil {
		h.blob = staged
	}
	return nil, err
}

// place replaces the damaged blob with the staged one.
func (h *rpcHandler) place(req rpcRequest) (with any, err error) {
	var damaged string
	if err := req.decode(&damaged); err != nil {
		return nil, err
	}
	if h.blob == nil {
		return nil, &storage.InvalidError{Op: req.Op, Reason: "no blob was staged on this connection"}
	}
	return h.blob.Place(req.ctx, damaged)
}

// blobReader reads a blob from the leader, one chunk per callback.
type blobReader struct {
	handler *rpcHandler
	ctx     context.Context
	buf     []byte
	err     error
}

// Read implements io.Reader.
func (r *blobReader) Read(to []byte) (int, error) {
	if len(r.buf) == 0 && r.err == nil {
		if r.buf, r.err = r.handler.callBack(r.ctx); r.err == nil && len(r.buf) == 0 {
			r.err = io.EOF
		}
	}
	n := copy(to, r.buf)
	r.buf = r.buf[n:]
	if n == 0 && len(to) > 0 {
		return 0, r.err
	}
	return n, nil
}
