package zeoserver

import (
	"context"
	"sync"
	"time"
)

// Only this server can tell a gateway what became of a finish whose announcement was lost: the log of
// its successor does not prove that (rule W8). Before it steps down, it therefore waits for a receipt
// from each gateway that may lack an outcome (rule W16). An open link is no evidence, because either
// side may not have noticed a reset yet.
//
// The receipt is the answer to a request for the gateway's clients. The request follows the outcomes on
// the feed, and gateways of all versions answer it.

// receipt is the state of a session's receipt. It is guarded by gateways.mu.
type receipt struct {
	// due is when the gateway has presumably received its last outcome, or will not return for it. It is
	// zero if no receipt is needed.
	due time.Time
	// changed has capacity 1. It signals that due is earlier, or that a new link has been answered.
	changed chan struct{}
}

// expectLocked follows an outcome that was sent on l. A gateway replaces a link that has lost the outcome
// before the link counts as silent.
func (r *receipt) expectLocked(l *gatewayLink) {
	r.due = time.Now().Add(gatewaySilence)
	if l.ctx.Err() != nil {
		r.limitLocked(keepAfterClose)
	}
}

// limitLocked makes the receipt due after d at the latest.
func (r *receipt) limitLocked(d time.Duration) {
	if limit := time.Now().Add(d); limit.Before(r.due) {
		r.due = limit
		r.signal()
	}
}

func (r *receipt) signal() {
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// markAnswered records that the reply to the follow request of l has been queued. It has the outcomes of
// the earlier links.
func (f *gateways) markAnswered(l *gatewayLink) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.answered = true
	l.session.receipt.signal()
}

// waiveReceipt records that the gateway of l has stopped.
func (f *gateways) waiveReceipt(l *gatewayLink) {
	f.mu.Lock()
	defer f.mu.Unlock()
	l.session.receipt.due = time.Time{}
	l.session.receipt.signal()
}

// AwaitReceipts implements [gatewayproto.Front].
func (f front) AwaitReceipts(ctx context.Context) {
	g, number := &f.st.gateways, f.srv.reports.Add(1)
	var group sync.WaitGroup
	g.mu.Lock()
	for _, s := range g.sessions {
		if feed := s.link.feed; time.Now().Before(s.receipt.due) {
			group.Go(func() {
				if !g.awaitReceipt(ctx, s, number) {
					feed.logger().Warn("a gateway has not confirmed the outcomes of its last commits", "storage", f.st.name)
				}
			})
		}
	}
	g.mu.Unlock()
	group.Wait()
}

// awaitReceipt requests a receipt on each link of s in turn. It returns false if the receipt is overdue,
// or ctx is done.
func (f *gateways) awaitReceipt(ctx context.Context, s *gatewaySession, number int64) bool {
	var asked *gatewayLink
	var answer chan clientReport
	for {
		f.mu.Lock()
		l, due := s.link, s.receipt.due
		canAsk := l.answered && l.ctx.Err() == nil
		f.mu.Unlock()
		if due.IsZero() { // waived
			return true
		}
		if canAsk && l != asked {
			asked, answer = l, make(chan clientReport, 1)
			l.ask(number, "", answer)
		}
		select {
		case <-answer:
			return true
		case <-s.receipt.changed:
		case <-time.After(time.Until(due)):
			return false
		case <-ctx.Done():
			return false
		}
	}
}
