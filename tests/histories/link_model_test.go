//go:build long

package histories_test

import (
	"context"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The model of a long-distance TCP link: every byte arrives in order, half a round trip later. A
// lost segment arrives after its retransmission, and delays all later segments. Bandwidth and TCP
// windows are not modelled.
const (
	farRoundTrip = 200 * time.Millisecond
	farResend    = farRoundTrip + 200*time.Millisecond // doubles with each consecutive loss
	farSegment   = 1460
	farLoss      = 0.01
	farWindow    = 4096 // segments in flight before the sender blocks
)

// farLink is a proxy that simulates such a link between clients and a server.
type farLink struct {
	*testutil.Proxy
	roundTrip time.Duration

	mu       sync.Mutex // guards the fields below
	rng      *rand.Rand
	left     int           // bytes to the server until all connections are cut, or -1
	frozen   chan struct{} // closed when traffic resumes; nil unless frozen
	segments int
	lost     int
	cuts     int
}

func newFarLink(t testing.TB, seed uint64, target string) *farLink {
	t.Helper()
	p := &farLink{roundTrip: farRoundTrip, rng: rand.New(rand.NewPCG(seed, 0xfa2)), left: -1}
	p.Proxy = testutil.NewProxy(t, func(ctx context.Context) (net.Conn, error) {
		if err := backoff.Sleep(ctx, p.roundTrip); err != nil { // connecting takes a round trip
			return nil, err
		}
		return testutil.Dial(ctx, target)
	}, p.carry)
	return p
}

// segment is a chunk of data and its arrival time.
type segment struct {
	data []byte
	due  time.Time
}

// carry relays one direction of a connection until either side closes. Data in flight is lost if
// the connection is cut, and delivered after an orderly close.
func (p *farLink) carry(ctx context.Context, from, to net.Conn, toServer bool) {
	way := make(chan segment, farWindow)
	var delivery sync.WaitGroup
	defer delivery.Wait()
	delivery.Go(func() {
		defer func() {
			to.Close()
			from.Close()
			for range way { // the sender may be blocked on the channel
			}
		}()
		for s := range way {
			if backoff.Sleep(ctx, time.Until(s.due)) != nil || !p.thawed(ctx) || !p.passes(len(s.data), toServer) {
				return
			}
			if _, err := to.Write(s.data); err != nil {
				return
			}
		}
	})
	defer close(way)
	var due time.Time
	for {
		data := make([]byte, farSegment)
		n, err := from.Read(data)
		if n > 0 {
			if at := time.Now().Add(p.roundTrip/2 + p.delay()); at.After(due) {
				due = at
			}
			way <- segment{data[:n], due}
		}
		if err != nil {
			return
		}
	}
}

// delay counts a segment and returns by how much losses delay it.
func (p *farLink) delay() (late time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.segments++
	for resend := farResend; p.rng.Float64() < farLoss; resend *= 2 {
		p.lost++
		late += resend
	}
	return late
}

// thawed waits while the link is frozen. It returns false if the link is closed.
func (p *farLink) thawed(ctx context.Context) bool {
	p.mu.Lock()
	frozen := p.frozen
	p.mu.Unlock()
	if frozen == nil {
		return true
	}
	select {
	case <-frozen:
		return true
	case <-ctx.Done():
		return false
	}
}

// passes reports whether n bytes arrive.
func (p *farLink) passes(n int, toServer bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.left < 0 || !toServer {
		return true
	}
	if p.left -= n; p.left > 0 {
		return true
	}
	p.left = -1
	p.cuts++
	p.Cut()
	return false
}

// cutAfter cuts all connections after the given number of further bytes have reached the server.
func (p *farLink) cutAfter(bytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left = bytes
}

// freeze suspends or resumes all traffic.
func (p *farLink) freeze(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case on && p.frozen == nil:
		p.frozen = make(chan struct{})
	case !on && p.frozen != nil:
		close(p.frozen)
		p.frozen = nil
	}
}

// counts returns how many segments were sent, how many were lost, and how often the
// link was cut.
func (p *farLink) counts() (segments, lost, cuts int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.segments, p.lost, p.cuts
}
