package s3

// A store answers requests above its limit with 503 or 429. A store that is down may do the same, so
// the difference is whether it serves any other request meanwhile (rule B13).

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const (
	minGap        = 5 * time.Millisecond // between two requests, after a refusal
	maxGap        = 250 * time.Millisecond
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = time.Second
	maxRetryAfter = 2 * time.Minute
	maxLimitWait  = 10 * time.Minute // for one request, whose signature is valid for 15 minutes
)

var errUnavailable = errors.New("the store is unavailable or overloaded")

// limiter slows down to the store's request limit, and repeats the refused requests. It is a transport
// because the client library cannot resume a listing.
type limiter struct {
	next    http.RoundTripper
	timeout time.Duration
	pacer   *pacer
}

// kind is a kind of request. The kinds take turns, so that the log and the claims do not wait behind a
// verification or an expiry. They also time out separately, or reads would hide that all writes are refused.
type kind int

const (
	downloading kind = iota
	listing
	uploading
	deleting
	kinds
)

func kindOf(r *http.Request) kind {
	switch {
	case isDownload(r):
		return downloading
	case r.Method == http.MethodGet:
		return listing
	case r.Method == http.MethodDelete:
		return deleting
	}
	return uploading
}

func (l limiter) RoundTrip(r *http.Request) (*http.Response, error) {
	c, k := r.Context().Value(callKey{}).(*call), kindOf(r)
	if err := c.keepBody(r); err != nil {
		return nil, err
	}
	c.notePage(r)
	started := time.Now()
	retry := backoff.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
	for delay := time.Duration(0); ; delay = retry.Min + rand.N(retry.Next()) {
		if err := l.wait(r.Context(), c, k, started, delay); err != nil {
			return nil, err
		}
		gap := l.pacer.currentGap()
		reply, err := l.next.RoundTrip(c.withBody(r))
		if err != nil {
			return nil, err
		}
		if reply.StatusCode != http.StatusServiceUnavailable && reply.StatusCode != http.StatusTooManyRequests {
			c.refusal = ""
			l.pacer.speedUp(k)
			return reply, nil
		}
		if delay == 0 { // the upload of the body may have taken longer than the timeout
			started = time.Now()
		}
		l.pacer.slowDown(gap, retryAfter(reply.Header))
		c.refusal = strings.TrimSpace(fmt.Sprintf("HTTP status %d %.60s", reply.StatusCode, plaintext.Line(errorCode(reply))))
		reply.Body.Close()
	}
}

// wait sleeps for delay, and then until the pacer admits the request. That has its own bounds, so it does not count
// against the timeouts of the call and its callers.
func (l limiter) wait(ctx context.Context, c *call, k kind, started time.Time, delay time.Duration) error {
	if delay == 0 && !l.pacer.isLimited() {
		return nil
	}
	defer background.Go(ctx, func(ctx context.Context) {
		for l.pacer.stalled(k, started) < l.timeout && time.Since(started) < maxLimitWait {
			deadline.Report(ctx)
			if backoff.Sleep(ctx, min(l.timeout/10, time.Second)) != nil {
				return
			}
		}
		c.cancel(errUnavailable)
	})()
	if err := backoff.Sleep(ctx, delay); err != nil {
		return err
	}
	return l.pacer.admit(ctx, k)
}

// retryAfter returns the pause that a reply asks for, or 0.
func retryAfter(h http.Header) time.Duration {
	var pause time.Duration
	if seconds, err := strconv.ParseUint(h.Get("Retry-After"), 10, 32); err == nil {
		pause = time.Duration(seconds) * time.Second
	} else if until, err := http.ParseTime(h.Get("Retry-After")); err == nil {
		pause = time.Until(until)
		if now, err := http.ParseTime(h.Get("Date")); err == nil { // the clocks may differ
			pause = until.Sub(now)
		}
	}
	return min(max(pause, 0), maxRetryAfter)
}

// pacer spaces requests. The gap shrinks almost as fast as it grows, so that sporadic refusals cost little.
type pacer struct {
	queues [kinds]chan struct{} // one slot each, held by the oldest request of the kind
	head   chan struct{}        // one slot, held by the next request

	mu       sync.Mutex           // guards the fields below
	gap      time.Duration        // 0 without a limit
	admitted time.Time            // the latest request
	resume   time.Time            // the end of the latest Retry-After
	served   [kinds]time.Time     // the latest reply that was no refusal
	pause    [kinds]time.Duration // the longest Retry-After since then
}

func newPacer() *pacer {
	p := &pacer{head: make(chan struct{}, 1)}
	for k := range kinds {
		p.queues[k] = make(chan struct{}, 1)
	}
	return p
}

func (p *pacer) currentGap() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gap
}

func (p *pacer) isLimited() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.gap > 0 || time.Now().Before(p.resume)
}

// admit waits for the turn of a request.
func (p *pacer) admit(ctx context.Context, k kind) error {
	for _, slot := range []chan struct{}{p.queues[k], p.head} {
		select {
		case slot <- struct{}{}:
			defer func() { <-slot }()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for left := p.tryAdmit(); left > 0; left = p.tryAdmit() {
		if err := backoff.Sleep(ctx, left); err != nil {
			return err
		}
	}
	return nil
}

// tryAdmit returns the time until the next request is due. If that has passed, it counts the request.
func (p *pacer) tryAdmit() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	left := max(time.Until(p.admitted.Add(p.gap)), time.Until(p.resume))
	if left <= 0 {
		// Without jitter, the same kind could meet the exhausted limit in every round.
		p.admitted = time.Now().Add(-rand.N(p.gap/2 + 1))
	}
	return left
}

// slowDown records the refusal of a request that was sent with the given gap. Concurrent refusals
// therefore count once.
func (p *pacer) slowDown(gap, pause time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gap = max(p.gap, min(2*gap+minGap, maxGap))
	for k := range kinds {
		p.pause[k] = max(p.pause[k], pause)
	}
	if resume := time.Now().Add(pause); resume.After(p.resume) {
		p.resume = resume
	}
}

// speedUp records that the store has served a request.
func (p *pacer) speedUp(k kind) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.served[k], p.pause[k] = time.Now(), max(time.Until(p.resume), 0)
	if p.gap = p.gap * 2 / 3; p.gap < minGap/10 {
		p.gap = 0
	}
}

// stalled returns for how long after started the store has served no request of a kind, beyond the pause
// that it has asked for.
func (p *pacer) stalled(k kind, started time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return min(time.Since(started), time.Since(p.served[k])) - p.pause[k]
}
