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

// caller is a connection on which a leader makes calls, one after the other.
type caller struct {
	*talk
	v      *view
	calls  chan asked
	staged raidstorage.StagedPack // what they have made ready; nil: nothing
	blob   raidstorage.BlobMend   // likewise
	giveUp context.CancelFunc     // of the last one that has come; of listen
}

// asked is a message of the leader. ctx ends when it is given up.
type asked struct {
	message
	ctx context.Context
}

// assist makes the calls that come on a connection, until that ends, or the use of the member has.
func (p *Server) assist(nc net.Conn, v *view) {
	ctx, cancel := context.WithCancel(p.ctx)
	defer cancel()
	c := &caller{talk: newTalk(nc, 0), v: v, calls: make(chan asked)}
	p.wg.Go(func() {
		defer cancel()
		c.listen(ctx)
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
			if c.send(c.answer(a)) != nil {
				return
			}
		case <-v.ctx.Done():
			return
		case <-ctx.Done():
			return
		}
	}
}

// listen reads what the leader says, until the connection ends.
func (c *caller) listen(ctx context.Context) {
	var call context.Context
	call, c.giveUp = context.WithCancel(ctx)
	defer func() { c.giveUp() }()
	for {
		m, err := c.receive()
		switch {
		case err != nil:
			return
		case m.Say == sayStop:
			c.giveUp()
			continue
		case m.Say != sayTold: // that belongs to the call before
			c.giveUp()
			call, c.giveUp = context.WithCancel(ctx)
		}
		select {
		case c.calls <- asked{m, call}:
		case <-ctx.Done():
			return
		}
	}
}

// answer makes a call, and says each second that it goes on.
func (c *caller) answer(a asked) message {
	over := make(chan struct{})
	var saying sync.WaitGroup
	saying.Go(func() {
		ticker := time.NewTicker(sayEvery)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				_ = c.send(message{Say: sayWait}) // who listens notices that the connection has ended
			case <-over:
				return
			}
		}
	})
	with, lists, err := c.call(a)
	close(over)
	saying.Wait()
	m, failed := words(sayDone, with, lists...)
	m.Error = tell(errors.Join(err, failed))
	return m
}

// askBack has the leader do its part in the middle of a call.
func (c *caller) askBack(ctx context.Context) ([]byte, error) {
	if err := c.send(message{Say: sayAsk}); err != nil {
		return nil, err
	}
	select {
	case a := <-c.calls:
		return a.bytes, a.Error.err()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// decide has the leader decide.
func (c *caller) decide(ctx context.Context) error {
	_, err := c.askBack(ctx)
	return err
}

// call makes a call. It returns what comes with the answer.
func (c *caller) call(a asked) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case sayTruncate:
		return nil, nil, c.truncate(a)
	case sayMend, sayStamp, sayProve, sayStageBlob, sayPlace:
		with, err = c.mend(a)
		return with, nil, err
	case sayUsage:
		with, err = c.v.Room(a.ctx, false)
		return with, nil, err
	case sayRoom:
		return c.v.foretells(nil, borrowedRoom), nil, nil
	}
	return c.pack(a)
}

func (c *caller) truncate(a asked) error {
	var cut cutOff
	if err := a.read(&cut); err != nil {
		return err
	}
	err := c.v.TruncateAfter(a.ctx, cut.TID, cut.Last)
	if err == nil && cut.TID < cut.Last { // see borrowed.TruncateAfter
		c.v.renewed.Store(true)
	}
	return err
}

// packOptions returns the options of a call.
func (a asked) packOptions() (raidstorage.PackOptions, error) {
	var p packed
	err := a.read(&p)
	return raidstorage.PackOptions{Through: p.Through, GC: p.GC, Decided: p.Decided, Garbage: a.list(0)}, err
}

// pack makes a call that belongs to a pack.
func (c *caller) pack(a asked) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case sayRelinked, sayCatchUp, saySwitch, sayEnd:
		if c.staged == nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no pack was staged on this connection"}
		}
		return c.goOn(a)
	case sayPack, sayFind, sayKept, sayEstimate, sayStage:
	default:
		return nil, nil, fmt.Errorf("unknown call %q: the hosts have different versions", a.Say)
	}
	opts, err := a.packOptions()
	if err != nil {
		return nil, nil, err
	}
	lists = make([][]raidstorage.OID, 2)
	switch a.Say {
	case sayPack:
		return nil, nil, c.v.Pack(a.ctx, opts)
	case sayFind:
		lists[0], err = c.v.FindGarbage(a.ctx, opts.Through, c.decide)
	case sayKept:
		lists[0], lists[1], err = c.v.FindKept(a.ctx, opts.Through, c.decide)
	case sayEstimate:
		with, err = c.v.EstimatePack(a.ctx, opts)
	case sayStage:
		if c.staged != nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a pack is already staged on this connection"}
		}
		var staged raidstorage.StagedPack
		if staged, err = c.v.StagePack(a.ctx, opts); err == nil {
			c.staged = staged
		}
	}
	return with, lists, err
}

// goOn makes the next step of a pack that was made ready.
func (c *caller) goOn(a asked) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case sayRelinked:
		var after raidstorage.TID
		var linked []raidstorage.OID
		if err = a.read(&after); err == nil {
			linked, err = c.staged.Relinked(a.ctx, after, c.decide)
		}
		return nil, [][]raidstorage.OID{linked}, err
	case sayCatchUp:
		err = c.staged.CatchUp(a.ctx)
	case saySwitch:
		err = c.staged.Switch(a.ctx)
	case sayEnd:
		err = c.staged.End(context.WithoutCancel(a.ctx))
	}
	return nil, nil, err
}

// mend makes a call that belongs to a repair.
func (c *caller) mend(a asked) (with any, err error) {
	if a.Say == sayPlace {
		return c.place(a)
	}
	var r revision
	if err := a.read(&r); err != nil {
		return nil, err
	}
	switch a.Say {
	case sayStamp:
		return c.v.BlobStamp(a.ctx, r.OID, r.TID)
	case sayProve:
		if !r.With {
			return c.v.Prove(a.ctx, r.TID, nil)
		}
		return c.v.Prove(a.ctx, r.TID, &raidstorage.Record{OID: r.OID, Data: a.bytes})
	case sayMend:
		half := len(a.bytes) / 2
		return c.v.MendRecord(a.ctx, r.OID, r.TID, a.bytes[:half], a.bytes[half:])
	}
	if c.blob != nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a blob is already staged on this connection"}
	}
	staged, err := c.v.StageBlob(a.ctx, r.OID, r.TID, r.Good, &pieces{c: c, ctx: a.ctx})
	if err == nil {
		c.blob = staged
	}
	return nil, err
}

// place puts the staged blob in its place.
func (c *caller) place(a asked) (with any, err error) {
	var damaged string
	if err := a.read(&damaged); err != nil {
		return nil, err
	}
	if c.blob == nil {
		return nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no blob was staged on this connection"}
	}
	return c.blob.Place(a.ctx, damaged)
}

// pieces reads a blob from the leader, who sends a piece each time that it is asked.
type pieces struct {
	c    *caller
	ctx  context.Context
	left []byte
	err  error
}

// Read implements io.Reader.
func (p *pieces) Read(to []byte) (int, error) {
	if len(p.left) == 0 && p.err == nil {
		if p.left, p.err = p.c.askBack(p.ctx); p.err == nil && len(p.left) == 0 {
			p.err = io.EOF
		}
	}
	n := copy(to, p.left)
	p.left = p.left[n:]
	if n == 0 && len(to) > 0 {
		return 0, p.err
	}
	return n, nil
}
