package zeoclient

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// unregisteredFrame limits the server's messages until it has answered register.
const unregisteredFrame = 1 << 20

// serverInfo is the reply to get_info.
type serverInfo struct {
	objects, bytes                        int64
	undo, records, blobs, iterate, delete bool
	restore                               bool // it accepts explicit tids
	readAhead                             bool
	blobFlags                             bool // see [zeowire.BlobFlags]
	intactRecords                         bool // see [zeowire.IntactRecords]
	headersOnly                           bool // see [zeowire.HeadersOnly]
	exactUndoLog                          bool // see [zeowire.ExactUndoLog]
	packWithoutGC                         bool // see [zeowire.PackWithoutGC]
	historical                            bool // the storage is a view of an earlier state
	search                                bool // see [zeowire.SearchStart]
	progress                              bool // see [zeowire.Progress]
	python                                bool // it is the Python server; see recentTIDs and txn.begin
	holdsPython2                          bool // see [zeowire.HoldsPython2]
	asPython2                             bool // the client is connected as Python 2
}

// connectAs is one attempt of connect.
func (o *Options) connectAs(ctx context.Context, python2 bool, address string, readOnly bool, events eventSink, adopt func(*conn, storage.TID) error) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, o.DialTimeout)
	defer cancel()
	nc, err := o.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	in := bufio.NewReaderSize(nc, 64<<10)
	frames, encoding, err := o.handshake(ctx, nc, in, python2)
	if err != nil {
		_ = nc.Close()
		return nil, err
	}
	// Only gateways bypass the scheduler, because an application needs it to preempt its long computations.
	if o.tap != nil && in.Buffered() == 0 { // Reset would discard buffered input
		in.Reset(netio.Reader(nc))
	}
	raw := nc
	if secure, ok := nc.(*tls.Conn); ok {
		raw = secure.NetConn()
	}
	c := &conn{
		server:       address,
		nc:           nc,
		raw:          raw,
		encoding:     encoding,
		timeout:      o.CallTimeout,
		closeTimeout: o.closeTimeout,
		events:       events,
		tap:          o.tap,
		readOnly:     readOnly,
		in:           in,
		calls:        map[int64]*call{},
		downloads:    map[blobKey]*download{},
		output:       output{out: &zeowire.Writer{Encoding: encoding}, spare: &zeowire.Writer{Encoding: encoding}, direct: netio.New(nc)},
		wake:         make(chan struct{}, 1),
		done:         make(chan struct{}),
		connected:    time.Now(),
		skipping:     make(chan struct{}, maxSkipping),
	}
	c.wg.Go(c.write)
	c.wg.Go(func() { c.read(frames, o.MaxFrameBytes) })
	if err := c.register(ctx, o, frames, adopt); err != nil {
		if ctx.Err() != nil && c.failure() == nil {
			err = &TimeoutError{Server: address, Call: zeowire.Register, After: o.DialTimeout}
		}
		c.close(err)
		return nil, err
	}
	if o.SilenceTimeout > 0 {
		c.wg.Go(func() { c.heartbeat(o.SilenceTimeout) })
	}
	return c, nil
}

func (o *Options) dial(ctx context.Context, address string) (net.Conn, error) {
	network := "tcp"
	if strings.Contains(address, "/") {
		network = "unix"
	}
	nc, err := o.Dial(ctx, network, address)
	if err != nil || o.TLS == nil {
		return nc, err
	}
	config := o.TLS
	if config.ServerName == "" && network == "tcp" {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			_ = nc.Close()
			return nil, err
		}
		config = config.Clone()
		config.ServerName = host
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, err
	}
	return secure, nil
}

// handshake accepts the encoding that the server prefers.
func (o *Options) handshake(ctx context.Context, nc net.Conn, in *bufio.Reader, python2 bool) (*zeowire.FrameReader, zeowire.Encoding, error) {
	if deadline, ok := ctx.Deadline(); ok {
		if err := nc.SetDeadline(deadline); err != nil {
			return nil, 0, err
		}
	}
	stop := context.AfterFunc(ctx, func() { _ = nc.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	frames := zeowire.NewFrameReader(in, zeowire.MaxHandshake)
	body, err := frames.Next()
	if err != nil {
		return nil, 0, err
	}
	encoding, err := zeowire.ParseAnnouncement(body)
	if err != nil {
		return nil, 0, &ProtocolError{Server: nc.RemoteAddr().String(), Reason: "not a ZEO server, or one before ZEO 5", Err: err}
	}
	if o.tap != nil { // MessagePack would lose the types of what the gateway passes on
		encoding = zeowire.Pickle
	}
	if python2 {
		encoding = zeowire.Pickle2
	}
	answer := &zeowire.Writer{}
	if err := answer.Raw(encoding.Handshake()); err != nil {
		return nil, 0, err
	}
	if _, err := nc.Write(answer.Bytes()); err != nil {
		return nil, 0, err
	}
	if !stop() {
		return nil, 0, ctx.Err()
	}
	frames.SetLimit(unregisteredFrame)
	return frames, encoding, nc.SetDeadline(time.Time{})
}

// register selects the storage and queries its capabilities.
func (c *conn) register(ctx context.Context, o *Options, frames *zeowire.FrameReader, adopt func(*conn, storage.TID) error) error {
	register := c.newCall(zeowire.Register, func(v zeowire.Value) error {
		last := storage.TID(0)
		if !v.IsNone() {
			var ok bool
			if last, ok = v.TID(); !ok {
				return violation("expected a tid")
			}
		}
		frames.SetLimit(o.MaxFrameBytes) // safe, because this runs in the reader
		// The reply normally covers earlier invalidations. If it does not, they are read from the
		// log like any other missed transaction.
		last = max(last, c.preRegisterTID)
		c.registered = true
		c.advanceSeen(last)
		return adopt(c, last)
	})
	if o.adaptsPython() {
		register.id = zeowire.AdaptiveID
	}
	if err := c.start(ctx, register, zeowire.Text(o.Storage), zeowire.Bool(c.readOnly)); err != nil {
		return err
	}
	if err := c.wait(ctx, register); err != nil {
		return o.registerError(c.server, err)
	}
	info, err := c.getInfo(ctx)
	if err != nil {
		return c.mapError(zeowire.GetInfo, err)
	}
	info.historical = info.historical && strings.Contains(o.Storage, "@")
	c.info = info
	c.listsAll.Store(!info.python)
	if info.progress {
		if err := c.send(ctx, asyncCall(zeowire.Progress)); err != nil {
			return err
		}
	}
	if o.Label == "" {
		return nil
	}
	return c.send(ctx, asyncCall(zeowire.SetClientLabel, zeowire.Text(o.Label)))
}

// registerError converts the server's refusal of a registration.
func (o *Options) registerError(server string, err error) error {
	exc, ok := errors.AsType[*exceptionError](err)
	switch {
	case ok && exc.exc.Class == zeowire.ClassReadOnly:
		return &storage.ReadOnlyError{Storage: o.Name, Reason: "the server is read-only"}
	case ok && exc.exc.Class == zeowire.ClassValueError:
		return &storage.InvalidError{Op: "register at " + server, Reason: exc.exc.State().String()}
	case ok:
		return &ServerError{Server: server, Call: zeowire.Register, Class: exc.exc.Class, State: exc.exc.State().String()}
	}
	return err
}

func (c *conn) getInfo(ctx context.Context) (serverInfo, error) {
	return request(ctx, c, zeowire.GetInfo, func(v zeowire.Value) (info serverInfo, err error) {
		if v.Kind() != zeowire.KindDict {
			return info, violation("expected a dict")
		}
		number := func(key string) int64 {
			item, _ := v.Get(key)
			n, _ := item.Int()
			return n
		}
		yes := func(key string) bool {
			item, _ := v.Get(key)
			b, _ := item.Bool()
			return b
		}
		info.objects, info.bytes = number("length"), number("size")
		info.undo, info.records = yes("supportsUndo"), yes("supports_record_iternext")
		info.readAhead, info.blobFlags, info.search = offersReadAhead(v), yes(zeowire.BlobFlags), yes(zeowire.SearchStart)
		info.progress, info.intactRecords, info.headersOnly = yes(zeowire.Progress), yes(zeowire.IntactRecords), yes(zeowire.HeadersOnly)
		info.exactUndoLog, info.packWithoutGC = yes(zeowire.ExactUndoLog), yes(zeowire.PackWithoutGC)
		info.holdsPython2, info.asPython2 = yes(zeowire.HoldsPython2), c.encoding == zeowire.Pickle2
		// A view is named NAME@TIME. Unlike a database of such a name, it cannot list its objects.
		named, _ := v.Get("name")
		title, _ := named.Text()
		info.historical = yes("raidstorage") && !info.records && strings.Contains(title, "@")
		listed, _ := v.Get("interfaces")
		items, _ := listed.Items()
		for _, item := range items {
			pair, _ := item.Items()
			if len(pair) != 2 {
				continue
			}
			module, _ := pair[0].Text()
			name, _ := pair[1].Text()
			info.python = info.python || module == "zope.interface" && !yes("raidstorage")
			if module != "ZODB.interfaces" {
				continue
			}
			info.blobs = info.blobs || name == "IBlobStorage"
			info.iterate = info.iterate || name == "IStorageIteration"
			info.restore = info.restore || name == "IStorageRestoreable"
			info.delete = info.delete || name == "IExternalGC"
		}
		return info, nil
	})
}
