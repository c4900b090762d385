package histories_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// badProxy relays bytes between a client and a server in chunks of random size. On request, it
// delays them, stalls, or disconnects in the middle of a frame.
type badProxy struct {
	*testutil.Proxy

	mu     sync.Mutex // guards the fields below
	rng    *rand.Rand
	target string // "" while the server is down
	delay  time.Duration
	left   int           // bytes until all connections are cut, or -1
	stuck  chan struct{} // closed when traffic resumes; nil unless stalled
}

func newBadProxy(t testing.TB, seed uint64) *badProxy {
	t.Helper()
	p := &badProxy{rng: rand.New(rand.NewPCG(seed, 0xbad)), left: -1}
	p.Proxy = testutil.NewProxy(t, p.dial, p.pump)
	return p
}

func (p *badProxy) dial(ctx context.Context) (net.Conn, error) {
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	if target == "" {
		return nil, errors.New("the server is down")
	}
	return testutil.Dial(ctx, target)
}

// pump relays one direction until either side closes.
func (p *badProxy) pump(ctx context.Context, from, to net.Conn, _ bool) {
	buf := make([]byte, 16<<10)
	for {
		n, err := from.Read(buf)
		for data := buf[:n]; len(data) > 0; {
			piece, pass := p.piece(ctx, len(data))
			if !pass {
				return
			}
			if _, err := to.Write(data[:piece]); err != nil {
				return
			}
			data = data[piece:]
		}
		if err != nil {
			return
		}
	}
}

// piece waits for any delay or stall, and returns how many of n bytes to relay now.
func (p *badProxy) piece(ctx context.Context, n int) (piece int, pass bool) {
	p.mu.Lock()
	delay, stuck := p.delay, p.stuck
	p.mu.Unlock()
	if stuck != nil {
		select {
		case <-stuck:
		case <-ctx.Done():
			return 0, false
		}
	}
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return 0, false
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rng.IntN(4) == 0 {
		n = 1 + p.rng.IntN(n)
	}
	if p.left < 0 {
		return n, true
	}
	if p.left == 0 {
		p.left = -1
		p.Cut()
		return 0, false
	}
	n = min(n, p.left)
	p.left -= n
	return n, true
}

// cutAfter ends all connections when some more bytes have passed.
func (p *badProxy) cutAfter(bytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.left = bytes
}

// slow delays each piece.
func (p *badProxy) slow(delay time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delay = delay
}

// stick suspends or resumes all traffic.
func (p *badProxy) stick(on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case on && p.stuck == nil:
		p.stuck = make(chan struct{})
	case !on && p.stuck != nil:
		close(p.stuck)
		p.stuck = nil
	}
}

// to sets the target of new connections. "" rejects them and cuts the existing ones.
func (p *badProxy) to(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
	if target == "" {
		p.Cut()
	}
}

// heal removes all faults.
func (p *badProxy) heal() {
	p.stick(false)
	p.slow(0)
	p.cutAfter(-1)
}
