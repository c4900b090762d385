package door

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// A clustered server sends handshakes and answers pings only while it is certain to be the leader
// (see zeoserver.Config.Fresh). Only registered clients can ping, so the proxy first asks for the
// names of the storages.

const (
	// maxReply limits the messages that are decoded. Longer ones are invalidations.
	maxReply  = 4 << 10
	maxStatus = 1 << 20
)

var (
	errNoHandshake = errors.New("connected, but no ZEO handshake: the server is waiting to become the leader, is hung, or requires TLS")
	errRefused     = errors.New("the server refused the proxy's health check connection")
)

// probeConn is the proxy's own connection to a server that has sent a handshake.
type probeConn struct {
	nc         net.Conn
	release    func() bool // stops the context from closing the connection
	frames     *zeowire.FrameReader
	encoding   zeowire.Encoding
	out        zeowire.Writer
	lastID     int64 // id of the last call
	registered bool
}

// connect dials a server and waits for its handshake. The deadline remains set on the connection,
// which is closed when ctx is done.
func (o *Options) connect(ctx context.Context, server string, deadline time.Time) (*probeConn, error) {
	dialing, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	dial := o.dial
	if o.TLS != nil {
		dial = (&tls.Dialer{Config: o.TLS}).DialContext
	}
	nc, err := dial(dialing, network(server), server)
	if err == context.DeadlineExceeded { // from the TLS handshake; dial errors are more specific
		err = errNoHandshake
	}
	if err != nil {
		return nil, err
	}
	l := &probeConn{nc: nc, frames: zeowire.NewFrameReader(bufio.NewReader(nc), zeowire.MaxHandshake)}
	l.release = context.AfterFunc(ctx, func() { nc.Close() })
	if err := l.readHandshake(deadline); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (l *probeConn) readHandshake(deadline time.Time) error {
	if err := l.nc.SetDeadline(deadline); err != nil {
		return err
	}
	body, err := l.frames.Next()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return errNoHandshake
	}
	if err != nil {
		return err
	}
	l.encoding, err = zeowire.ParseAnnouncement(body)
	return err
}

func (l *probeConn) close() {
	l.release()
	l.nc.Close()
}

// access is what the proxy registers for.
type access bool

const (
	asReader access = true
	asWriter access = false
)

// register returns a connection on which the server can be pinged.
func (o *Options) register(ctx context.Context, server, storage string, as access, deadline time.Time) (*probeConn, error) {
	for python2 := false; ; python2 = true {
		l, err := o.connect(ctx, server, deadline)
		if err != nil {
			return nil, err
		}
		if python2 {
			l.encoding = zeowire.Pickle2
		}
		if err = l.register(storage, as); err == nil {
			return l, nil
		}
		l.close()
		if python2 || !zeowire.NeedsPython2(err) {
			return nil, err
		}
	}
}

// storageNames returns the sorted names of a server's storages.
func (o *Options) storageNames(ctx context.Context, server string) ([]string, error) {
	l, err := o.connect(ctx, server, time.Now().Add(responseTimeout))
	if err != nil {
		return nil, err
	}
	defer l.close()
	if err := l.send(l.out.Raw(zeowire.RUOK())); err != nil {
		return nil, err
	}
	l.frames.SetLimit(maxStatus)
	body, err := l.frames.Next()
	if err != nil {
		return nil, err
	}
	var storages map[string]json.RawMessage
	if err := json.Unmarshal(body, &storages); err != nil {
		return nil, err
	}
	if len(storages) == 0 {
		return nil, fmt.Errorf("%w: it serves no storage", errRefused)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(storages)), func(name string) bool {
		subject, _, isRemark := strings.Cut(name, ": ") // a failed mirror has a second entry, for zeo-nagios
		return isRemark && storages[subject] != nil
	}), nil
}

// register registers for a storage.
func (l *probeConn) register(storage string, as access) error {
	l.out.Encoding = l.encoding
	err := errors.Join(
		l.out.Raw(l.encoding.Handshake()),
		l.out.Message(zeowire.Call(zeowire.IntID(zeowire.AdaptiveID), zeowire.Register, zeowire.Text(storage), zeowire.Bool(as == asReader))))
	if err := l.send(err); err != nil {
		return err
	}
	l.frames.SetLimit(maxReply)
	if _, err := l.awaitReply(); err != nil {
		return err
	}
	l.registered = true
	if err := l.send(l.out.Message(zeowire.AsyncCall(zeowire.SetClientLabel, zeowire.Text("door")))); err != nil {
		return err
	}
	return l.nc.SetDeadline(time.Time{})
}

func (l *probeConn) nextID() int64 {
	l.lastID++
	return l.lastID
}

// call calls a method that has no arguments, and waits for its reply.
func (l *probeConn) call(method string) (zeowire.Value, error) {
	if err := l.nc.SetDeadline(time.Now().Add(responseTimeout)); err != nil {
		return zeowire.None(), err
	}
	if err := l.send(l.out.Message(zeowire.Call(zeowire.IntID(l.nextID()), method))); err != nil {
		return zeowire.None(), err
	}
	l.frames.SetLimit(maxStatus)
	return l.awaitReply()
}

// ping sends a ping. A failure shows up as a missing reply.
func (l *probeConn) ping() {
	if l.nc.SetWriteDeadline(time.Now().Add(pingInterval)) == nil {
		_ = l.send(l.out.Message(zeowire.Call(zeowire.IntID(l.nextID()), zeowire.Ping)))
	}
}

// send writes l.out, unless err reports that encoding it failed.
func (l *probeConn) send(err error) error {
	if err != nil {
		return err
	}
	defer l.out.Reset()
	_, err = l.nc.Write(l.out.Bytes())
	return err
}

// awaitReply returns the next reply, skipping the server's own calls.
func (l *probeConn) awaitReply() (zeowire.Value, error) {
	decoder := zeowire.Decoder{Encoding: l.encoding}
	for {
		body, err := l.frames.Next()
		if long, ok := errors.AsType[*zeowire.FrameError](err); ok {
			if err := l.frames.Skip(long); err != nil {
				return zeowire.None(), err
			}
			continue
		}
		if err != nil {
			return zeowire.None(), err
		}
		if !l.registered && l.encoding != zeowire.Pickle2 && zeowire.FromPython2(l.encoding, body) {
			return zeowire.None(), zeowire.ErrPython2
		}
		m, err := decoder.Message(body)
		if err != nil {
			return zeowire.None(), err
		}
		if exception, failed := m.Exception(); failed {
			return zeowire.None(), fmt.Errorf("%w: %w", errRefused, exception)
		}
		if m.IsReply() {
			return m.Args, nil
		}
	}
}
