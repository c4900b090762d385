package remote

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// defaultSilence is how long a host may be unresponsive by default.
const defaultSilence = 3 * time.Second

// DialOptions specifies the backend that [Dial] connects to.
type DialOptions struct {
	Address string // host:port of the remote host's [Server]
	Peer    string // the name of that host, for messages
	Member  string // the backend, as MIRROR/BACKEND
	Host    string // the name of this host, the leader
	Term    uint64 // the leader's term

	// Confirm checks that the term is still current. It is called for each connection, after the remote
	// host has fenced all earlier leaders, because a host that has restarted does not remember earlier terms.
	Confirm func(context.Context) error

	// TLS configures encrypted connections. Nil means plain TCP. If ServerName is empty, the host
	// of Address is verified.
	TLS *tls.Config
	// Silence is how long the remote host may be unresponsive before the backend is considered
	// lost. The default is 3 s.
	Silence time.Duration
	// Client holds the remaining connection settings: sizes, directories, the logger and the dialer.
	Client zeoclient.Options
}

// validate returns an error for each invalid option, joined.
func (o *DialOptions) validate() error {
	var errs []error
	wrong := func(reason string) {
		errs = append(errs, &storage.InvalidError{Op: "open remote backend", Reason: reason})
	}
	if _, _, err := net.SplitHostPort(o.Address); err != nil {
		wrong(fmt.Sprintf("address %q is not of the form host:port", o.Address))
	}
	if o.Member == "" || o.Host == "" {
		wrong("Member and Host are required")
	}
	if o.Term == 0 {
		wrong("term must be at least 1")
	}
	if o.Confirm == nil {
		wrong("Confirm is required to check that the term is current")
	}
	if o.Silence < 0 {
		wrong("Silence must not be negative")
	}
	return errors.Join(errs...)
}

// Dial connects the leader of a term to a backend on another host. It returns a
// [*storage.DeposedError] if a later term has begun.
func Dial(ctx context.Context, o DialOptions) (storage.Storage, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Silence == 0 {
		o.Silence = defaultSilence
	}
	c := newClient(o)
	c.peers = openargs.Of(ctx).Peers
	zeo, err := c.open(ctx, storage.MustExist(ctx))
	if err != nil {
		c.endCalls()
		return nil, err
	}
	c.zeo.Store(zeo)
	openargs.Of(ctx).Report(c.offer.Load().placement())
	return c, nil
}

// open starts a session and returns a ZEO client for it.
func (c *client) open(ctx context.Context, exists bool) (*zeoclient.Storage, error) {
	o := &c.opts
	nc, err := c.dialZEO(ctx, exists) // outside zeoclient's timeout: opening a file is slow
	if err != nil {
		return nil, err
	}
	first := make(chan net.Conn, 1)
	first <- nc
	zeo := o.Client
	zeo.Addresses = []string{o.Address}
	zeo.Storage = o.Member
	zeo.TLS = nil
	zeo.SilenceTimeout = o.Silence
	if zeo.Label == "" {
		zeo.Label = fmt.Sprintf("%s, term %d", o.Host, o.Term)
	}
	zeo.Overlap = c.offer.Load().has(capPipelining)
	zeo.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case nc := <-first:
			return nc, nil
		default: // the first connection was lost
		}
		nc, err := c.dialZEO(ctx, true)
		if err == nil && zeo.Overlap && !c.offer.Load().has(capPipelining) {
			return nil, errors.Join(errors.New("the host now runs a different version: the backend must be reopened"), closeNow(nc))
		}
		return nc, err
	}
	s, err := zeoclient.Open(ctx, zeo)
	if err != nil {
		select {
		case nc := <-first:
			_ = nc.Close()
		default:
		}
		return nil, err
	}
	return s, nil
}

// dialZEO starts a new session and returns its ZEO connection. It confirms the term after the host
// has fenced all earlier leaders (rule H4).
func (c *client) dialZEO(ctx context.Context, exists bool) (net.Conn, error) {
	req := request{mustExist: exists, python2: c.python2.Load()}
	if r := openargs.Of(ctx).Placement; r.Override || r.Redundant || !r.Accepted.Equal(placement.State{}) {
		req.placement = &r
	}
	accepted := func(line string) error {
		offer := parseOffer(line)
		if offer.isTooOld() {
			return &release.TooOldError{Host: "host " + cmp.Or(c.opts.Peer, c.opts.Address)}
		}
		if earlier := c.offer.Load(); earlier != nil && earlier.blobPlace().ID != offer.blobPlace().ID {
			return errors.New("the host now reports another blob directory: the backend must be reopened")
		}
		// Each step is progress, or the round trips to a distant host would exceed the open timeout.
		storage.StillOpening(ctx)
		defer storage.StillOpening(ctx)
		err := c.opts.Confirm(ctx)
		if err == nil { // RPCs and streams use the session from now on
			c.offer.Store(offer)
			if offer.has(capSums) {
				c.providePeers()
			}
		}
		return err
	}
	return c.handshake(ctx, req, accepted)
}

// dialRPC opens an RPC connection to the current session, provided that it offers the capability.
func (c *client) dialRPC(ctx context.Context, capability string) (*rpcConn, error) {
	offer := c.offer.Load()
	if !offer.has(capability) {
		return nil, &storage.UnsupportedError{Storage: c.Name(), Capability: capability}
	}
	var nc net.Conn
	var err error
	if c.reverse != nil {
		nc, err = c.reverse(ctx)
	} else {
		nc, err = c.handshake(ctx, request{sessionID: offer.sessionID}, func(string) error { return nil })
	}
	if err != nil {
		return nil, err
	}
	conn := newRPCConn(nc, c.opts.Silence)
	conn.setMode = c.setMode
	return conn, nil
}

// handshake connects and sends req for the backend and term of c. When the host has accepted it,
// handshake calls accepted with the offer.
func (c *client) handshake(ctx context.Context, req request, accepted func(offer string) error) (net.Conn, error) {
	o := &c.opts
	nc, err := o.connect(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	req.term, req.host, req.backend = o.Term, o.Host, o.Member
	offer, err := c.negotiate(ctx, nc, req)
	if err == nil {
		err = accepted(offer)
	}
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = closeNow(nc)
		return nil, err
	}
	return nc, nil
}

// connect opens a connection to the host, with TLS if that is configured.
func (o *DialOptions) connect(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Silence)
	defer cancel()
	dial := o.Client.Dial
	if dial == nil {
		dial = hostaddr.From(ctx).Dial
	}
	nc, err := dial(ctx, "tcp", o.Address)
	if err != nil || o.TLS == nil {
		return nc, err
	}
	config := o.TLS.Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(o.Address) // Dial has validated it
	}
	// Without an explicit list, crypto/tls also computes a second key share, which no host uses. A takeover makes
	// several handshakes for each database.
	config.CurvePreferences = []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384}
	if config.ClientSessionCache != nil {
		config.ClientSessionCache = sessionsAt{o.Address, config.ClientSessionCache}
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, err
	}
	return secure, nil
}

// sessionsAt keeps the TLS sessions of one address apart, because all hosts may have the same server name.
type sessionsAt struct {
	address string
	all     tls.ClientSessionCache
}

func (s sessionsAt) Get(name string) (*tls.ClientSessionState, bool) {
	return s.all.Get(s.address + " " + name)
}

func (s sessionsAt) Put(name string, session *tls.ClientSessionState) {
	s.all.Put(s.address+" "+name, session)
}

// negotiate sends the request and waits until the host accepts it. It returns the text after "ok".
func (c *client) negotiate(ctx context.Context, nc net.Conn, req request) (offer string, err error) {
	o := &c.opts
	if err := writeLine(nc, req.String()); err != nil {
		return "", err
	}
	var relay progress.Relay
	defer relay.End()
	for {
		if err := nc.SetReadDeadline(time.Now().Add(o.Silence)); err != nil {
			return "", err
		}
		line, err := readLine(nc)
		if err != nil {
			return "", fmt.Errorf("host at %s did not answer the request for backend %s: %w", o.Address, o.Member, err)
		}
		word, rest, _ := strings.Cut(line, " ")
		switch word {
		case "wait":
			storage.StillOpening(ctx)
			title, done := parseTask(rest, o.Address)
			relay.Show(ctx, title, done)
		case "stuck":
			if rest == peersWord {
				c.providePeers()
			}
		case "ok":
			return rest, nc.SetDeadline(time.Time{})
		case "no":
			newest, err := strconv.ParseUint(rest, 10, 64)
			if err == nil {
				return "", &storage.DeposedError{Term: o.Term, Newest: newest}
			}
			fallthrough
		case "failed":
			return "", fmt.Errorf("host at %s cannot export backend %s: %w", o.Address, o.Member, parseFailure(plaintext.Line(rest)))
		default:
			return "", fmt.Errorf("%s is not a cluster port: unexpected response %q", o.Address, line)
		}
	}
}
