package netio_test

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
)

// pair returns both ends of a connection.
func pair(t *testing.T, network string) (net.Conn, net.Conn) {
	t.Helper()
	address := "127.0.0.1:0"
	if network == "unix" {
		address = filepath.Join(testutil.ShortDir(t), "s")
	}
	l, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		nc, err := l.Accept()
		if err != nil {
			t.Error(err)
		}
		accepted <- nc
	}()
	a, err := net.Dial(network, l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	b := <-accepted
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return a, b
}

// Writes never block, and accepted bytes arrive in order. The rest can be written through the
// connection, after which direct writes work again.
func TestTryWriteNeverBlocksOnANonReadingPeer(t *testing.T) {
	t.Parallel()
	for _, network := range []string{"tcp", "unix"} {
		a, b := pair(t, network)
		d := netio.New(a)
		if d == nil {
			t.Fatalf("nothing for %s", network)
		}
		sent := make([]byte, 32<<20)
		for i := range sent {
			sent[i] = byte(i / 251)
		}
		n, err := d.TryWrite(sent)
		if err != nil || n == 0 || n >= len(sent) {
			t.Fatalf("%s: TryWrite = %d, %v", network, n, err)
		}
		if more, err := d.TryWrite(sent[n:]); err != nil || more == len(sent)-n {
			t.Errorf("%s: once more %d, %v", network, more, err)
		} else {
			n += more
		}
		got := make(chan []byte, 1)
		go func() {
			all, err := io.ReadAll(b)
			if err != nil {
				t.Error(err)
			}
			got <- all
		}()
		if err := a.SetWriteDeadline(time.Now().Add(time.Minute)); err != nil {
			t.Fatal(err)
		}
		if _, err := a.Write(sent[n:]); err != nil {
			t.Fatal(err)
		}
		if err := a.SetWriteDeadline(time.Time{}); err != nil {
			t.Fatal(err)
		}
		begun := time.Now()
		for left := []byte("end"); len(left) > 0; { // the last write may have filled the buffer again
			n, err := d.TryWrite(left)
			if err != nil || time.Since(begun) > time.Minute {
				t.Fatalf("%s: TryWrite = %d, %v", network, n, err)
			}
			left = left[n:]
			runtime.Gosched()
		}
		_ = a.Close()
		if all := <-got; !bytes.Equal(all, append(sent, "end"...)) {
			t.Errorf("%s: %d bytes arrived of %d, or other ones", network, len(all), len(sent)+3)
		}
		if n, err := d.TryWrite([]byte("x")); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: after Close: %d, %v", network, n, err)
		}
	}
}

func TestTryWriteFailsOnAClosedPeerOrExpiredDeadline(t *testing.T) {
	t.Parallel()
	a, b := pair(t, "unix")
	d := netio.New(a)
	_ = b.Close()
	if _, err := d.TryWrite([]byte("x")); err == nil {
		t.Error("no error")
	}
	if err := a.SetWriteDeadline(time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if n, err := d.TryWrite([]byte("x")); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("after the deadline: %d, %v", n, err)
	}
}

// TestReader checks that a read waits for data, returns what is available, and reports the end of
// the connection.
func TestReader(t *testing.T) {
	t.Parallel()
	for _, network := range []string{"tcp", "unix"} {
		a, b := pair(t, network)
		r := netio.Reader(b)
		if r == io.Reader(b) {
			t.Fatalf("nothing for %s", network)
		}
		sent := make([]byte, 8<<20)
		for i := range sent {
			sent[i] = byte(i / 251)
		}
		go func() {
			if _, err := a.Write(sent); err != nil {
				t.Error(err)
			}
			a.Close()
		}()
		if all, err := io.ReadAll(r); err != nil || !bytes.Equal(all, sent) {
			t.Errorf("%s: %d bytes of %d, or other ones: %v", network, len(all), len(sent), err)
		}
		if n, err := r.Read(nil); n != 0 || err != nil {
			t.Errorf("%s: nothing wanted: %d, %v", network, n, err)
		}
		if n, err := r.Read(make([]byte, 1)); n != 0 || err != io.EOF {
			t.Errorf("%s: at the end: %d, %v", network, n, err)
		}
		_ = b.Close()
		if _, err := r.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: after Close: %v", network, err)
		}
	}
}

func TestReaderHonorsTheDeadline(t *testing.T) {
	t.Parallel()
	_, b := pair(t, "tcp")
	if err := b.SetReadDeadline(time.Now().Add(10 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	if _, err := netio.Reader(b).Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error(err)
	}
}

func TestReaderReportsAConnectionReset(t *testing.T) {
	t.Parallel()
	a, b := pair(t, "tcp")
	if err := a.(*net.TCPConn).SetLinger(0); err != nil {
		t.Fatal(err)
	}
	_ = a.Close()
	if _, err := netio.Reader(b).Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
		t.Error(err)
	}
}

func TestPipesAndTLSConnectionsHaveNoDirectIO(t *testing.T) {
	t.Parallel()
	a, b := net.Pipe()
	defer b.Close()
	encrypted := tls.Client(a, &tls.Config{})
	if netio.New(a) != nil || netio.New(encrypted) != nil {
		t.Error("there is one")
	}
	if netio.Reader(a) != io.Reader(a) || netio.Reader(encrypted) != io.Reader(encrypted) {
		t.Error("Reader wrapped a connection that has no direct I/O")
	}
}

func TestWritesAndReadsDoNotAllocate(t *testing.T) {
	a, b := pair(t, "tcp")
	d, r := netio.New(a), netio.Reader(b)
	message, got := []byte("message"), make([]byte, 10)
	if n := testing.AllocsPerRun(100, func() {
		if _, err := d.TryWrite(message); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Read(got); err != nil {
			t.Fatal(err)
		}
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
