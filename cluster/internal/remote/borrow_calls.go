package remote

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
)

// use is what another host has said when it lent the member.
type use struct {
	name string   // for further connections; empty: the host takes none
	can  []string // what can be asked on them
}

// parseOffer is the inverse of served.offer, without its first word.
func parseOffer(line string) *use {
	words := strings.Fields(line)
	if len(words) == 0 {
		return &use{}
	}
	return &use{words[0], words[1:]}
}

func (u *use) offers(capability string) bool { return slices.Contains(u.can, capability) }

// talk makes a connection for calls beside ZEO, unless the member has no such capability.
func (b *borrowed) talk(ctx context.Context, capability string) (*talk, error) {
	u := b.use.Load()
	if !u.offers(capability) {
		return nil, &raidstorage.UnsupportedError{Storage: b.Name(), Capability: capability}
	}
	nc, err := b.o.connect(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	_, err = b.o.await(ctx, nc, wish{term: b.o.Term, host: b.o.Host, member: b.o.Member, use: u.name})
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = closeNow(nc)
		return nil, err
	}
	return newTalk(nc, b.o.Silence), nil
}

// call makes one call, on a connection of its own.
func (b *borrowed) call(ctx context.Context, capability string, m message, back leaderPart) (message, error) {
	return beside(ctx, b, func(ctx context.Context) (message, error) {
		t, err := b.talk(ctx, capability)
		if err != nil {
			return m, err
		}
		defer t.end()
		return t.ask(ctx, m, back)
	})
}

func (t *talk) end() { _ = closeNow(t.Conn) }

// leaderPart is what a call needs the leader for. It may return bytes for the host.
type leaderPart func(context.Context) ([]byte, error)

// part returns the leader's part where it is to decide.
func part(decide func(context.Context) error) leaderPart {
	return func(ctx context.Context) ([]byte, error) { return nil, decide(ctx) }
}

// unansweredError says that nobody knows what a call has done.
type unansweredError struct{ err error }

func (e *unansweredError) Error() string { return "no response from the host: " + e.err.Error() }

func (e *unansweredError) Unwrap() error { return e.err }

// ask sends a call, and waits for its answer; back is for those that need the leader. When ctx has
// ended it waits until the call has, too, if that is soon.
func (t *talk) ask(ctx context.Context, m message, back leaderPart) (message, error) {
	var late *time.Timer
	told := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(told)
		late = time.AfterFunc(t.silence, t.end)
		_ = t.send(message{Say: sayStop})
	})
	defer func() {
		if !stop() {
			<-told // before the next call is sent
			late.Stop()
		}
	}()
	answer, err := t.converse(ctx, m, back)
	if err != nil && ctx.Err() != nil {
		if _, unanswered := errors.AsType[*unansweredError](err); unanswered {
			return answer, &unansweredError{ctx.Err()}
		}
		err = ctx.Err()
	}
	return answer, err
}

func (t *talk) converse(ctx context.Context, m message, back leaderPart) (message, error) {
	if err := t.send(m); err != nil {
		return m, &unansweredError{err}
	}
	var failed error
	for {
		m, err := t.receive()
		switch {
		case err != nil:
			return m, &unansweredError{err}
		case m.Say == sayDone && failed != nil:
			return m, failed
		case m.Say == sayDone:
			return m, m.Error.err()
		case m.Say == sayAsk && back != nil:
			var more []byte
			more, failed = back(ctx)
			if err := t.send(message{Say: sayTold, Error: tell(failed), Size: len(more), bytes: more}); err != nil {
				return m, &unansweredError{err}
			}
		}
	}
}

// sure returns err, which is that of a call that changes something. If nobody knows whether it
// has, the storage refuses all that comes: who uses it has to borrow the member anew.
func (b *borrowed) sure(err error) error {
	if _, unanswered := errors.AsType[*unansweredError](err); unanswered {
		_ = b.zeo.Load().Close()
	}
	return err
}

// TruncateAfter implements raidstorage.Truncater. ZEO's client and server remember what there
// was, so the member is borrowed anew afterwards, and transactions that have begun are lost.
func (b *borrowed) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	m, err := words(sayTruncate, cutOff{tid, last})
	if err == nil {
		_, err = b.call(ctx, "Truncater", m, nil)
	}
	if err != nil || tid >= last {
		return b.sure(err)
	}
	b.filled.Store(false)
	_, err = beside(ctx, b, func(ctx context.Context) (nothing, error) { return nothing{}, b.renew(ctx) })
	return err
}
