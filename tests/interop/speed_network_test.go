//go:build interop && compare

package interop_test

import (
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// slowLink is a TCP relay that adds a round-trip time.
type slowLink struct {
	address   string
	roundTrip atomic.Int64 // a time.Duration
	received  atomic.Int64 // bytes from the server
	trips     atomic.Int64 // how often a client has sent after the server
}

func newSlowLink(t *testing.T, server string, roundTrip time.Duration) *slowLink {
	t.Helper()
	listener, err := net.Listen("tcp", freeAddress(t))
	if err != nil {
		t.Fatal(err)
	}
	link := &slowLink{address: listener.Addr().String()}
	link.roundTrip.Store(int64(roundTrip))
	var relays sync.WaitGroup
	t.Cleanup(relays.Wait)
	t.Cleanup(func() { listener.Close() })
	relays.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { link.relay(t, client, server) })
		}
	})
	return link
}

func (l *slowLink) relay(t *testing.T, client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	type request struct {
		data []byte
		due  time.Time
	}
	requests := make(chan request, 4096)
	spare := make(chan []byte, cap(requests)) // the relay takes its processor time from what is measured
	var awaited atomic.Bool                   // the client has sent last
	var copies sync.WaitGroup
	copies.Go(func() {
		defer client.Close()
		io.Copy(countingWriter{client, &l.received, &awaited}, server)
	})
	copies.Go(func() {
		defer server.Close()
		for r := range requests {
			// Go's timers are too coarse for a millisecond.
			for left := time.Until(r.due); left > 0; left = time.Until(r.due) {
				pause := syscall.NsecToTimespec(left.Nanoseconds())
				syscall.Nanosleep(&pause, nil)
			}
			server.Write(r.data)
			select {
			case spare <- r.data[:0]:
			default:
			}
		}
	})
	buffer := make([]byte, 256<<10)
	for t.Context().Err() == nil {
		n, err := client.Read(buffer)
		if err != nil {
			break
		}
		if !awaited.Swap(true) {
			l.trips.Add(1)
		}
		var data []byte
		select {
		case data = <-spare:
		default:
		}
		requests <- request{append(data, buffer[:n]...), time.Now().Add(time.Duration(l.roundTrip.Load()))}
	}
	close(requests)
	copies.Wait()
}

type countingWriter struct {
	io.Writer
	count   *atomic.Int64
	awaited *atomic.Bool
}

func (w countingWriter) Write(p []byte) (int, error) {
	w.awaited.Store(false)
	w.count.Add(int64(len(p)))
	return w.Writer.Write(p)
}
