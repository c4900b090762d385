package remote

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

// besideZEO are the optional interfaces of a member for which ZEO's protocol has no words.
func besideZEO() []reflect.Type {
	return []reflect.Type{
		reflect.TypeFor[raidstorage.Truncater](),
		reflect.TypeFor[raidstorage.GarbageFinder](), reflect.TypeFor[raidstorage.KeptFinder](),
		reflect.TypeFor[raidstorage.StagedPacker](), reflect.TypeFor[raidstorage.PackEstimator](),
		reflect.TypeFor[raidstorage.Mender](), reflect.TypeFor[raidstorage.Python2Holder](),
		reflect.TypeFor[raidstorage.RoomTeller](),
	}
}

// offer says that a member is lent: how this use is called, and what can be asked beside ZEO.
func (m *served) offer() string {
	line := "ok " + m.name
	for _, c := range besideZEO() {
		if m.view.Supports(c) {
			line += " " + c.Name()
		}
	}
	if m.view.Python2() {
		line += " " + python2Word
	}
	if m.view.overlaps {
		line += " " + overlapWord
	}
	return line
}

// enlist has further connections find the use of a member, until it ends.
func (p *Server) enlist(m *served) *served {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.uses[m.name] = m
	m.leave = func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.uses, m.name)
	}
	return m
}

// maxCallers is how many connections for calls one use of a member may have.
const maxCallers = 16

// join returns what a connection gets that wishes to make calls.
func (p *Server) join(l *Exporter, w wish) (*served, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	m := p.uses[w.use]
	switch {
	case m == nil || m.term != w.term || m.member != w.member:
		if err := l.refusal(w.term); err != nil {
			return nil, err
		}
		return nil, errors.New("the backend session has been closed")
	case m.callers == maxCallers:
		return nil, fmt.Errorf("too many concurrent calls to the backend (limit %d)", maxCallers)
	}
	m.callers++
	return &served{wish: w, view: m.view, leave: func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		m.callers--
	}}, m.view.refusal()
}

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
