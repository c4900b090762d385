package remote

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// defaultSilence is how long another host may give no sign.
const defaultSilence = 3 * time.Second

// DialOptions specifies the remote backend that [Dial] connects to.
type DialOptions struct {
	Address string // host:port of the remote host's [Server]
	Member  string // the backend, as MIRROR/BACKEND
	Host    string // the name of this host, the leader
	Term    uint64 // the leader's term

	// Confirm checks that the term is still current, like [Term.Confirm]. It is called for each connection,
	// after the remote host has fenced all earlier leaders, because a host that has restarted does not
	// remember earlier terms.
	Confirm func(context.Context) error

	// TLS configures encrypted connections. Nil means plain TCP. If ServerName is empty, the host of
	// Address is verified.
	TLS *tls.Config
	// Silence is how long the remote host may be unresponsive before the backend is considered lost. The
	// default is 3 s.
	Silence time.Duration
	// Client holds the remaining connection settings: sizes, directories, the logger and the dialer.
	Client zeoclient.Options
}

// validate returns all that is wrong.
func (o *DialOptions) validate() error {
	var errs []error
	wrong := func(reason string) {
		errs = append(errs, &raidstorage.InvalidError{Op: "open remote backend", Reason: reason})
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

// Dial connects the leader of a term to a backend on another host. The storage supports everything that a
// ZEO server does. Further capabilities depend on the backend and on the version of its host; test for them
// with [raidstorage.Can].
//
// ctx is the context passed to [raidstorage.Backend.Open]. Dial returns a [*raidstorage.DeposedError] if
// a later term has begun.
func Dial(ctx context.Context, o DialOptions) (raidstorage.Storage, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Silence == 0 {
		o.Silence = defaultSilence
	}
	b := newClient(o)
	zeo, err := b.open(ctx, raidstorage.MustExist(ctx))
	if err != nil {
		b.stop()
		return nil, err
	}
	b.zeo.Store(zeo)
	return b, nil
}

// open begins to use the member.
func (b *client) open(ctx context.Context, exists bool) (*zeoclient.Storage, error) {
	o := &b.opts
	nc, err := b.dialZEO(ctx, exists) // which takes as long as it takes to open a file
	if err != nil {
		return nil, err
	}
	first := make(chan net.Conn, 1)
	first <- nc
	client := o.Client
	client.Addresses, client.Storage, client.TLS, client.SilenceTimeout = []string{o.Address}, o.Member, nil, o.Silence
	if client.Label == "" {
		client.Label = fmt.Sprintf("%s, term %d", o.Host, o.Term)
	}
	client.Overlap = b.offer.Load().has(capPipelining)
	client.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case nc := <-first:
			return nc, nil
		default: // it was lost
		}
		nc, err := b.dialZEO(ctx, true)
		if err == nil && client.Overlap && !b.offer.Load().has(capPipelining) {
			return nil, errors.Join(errors.New("the host now runs a different version: the backend must be reopened"), closeNow(nc))
		}
		return nc, err
	}
	s, err := zeoclient.Open(ctx, client)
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

// dialZEO makes a connection, and has the other host lend the member on it.
func (b *client) dialZEO(ctx context.Context, exists bool) (net.Conn, error) {
	o := &b.opts
	nc, err := o.connect(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	offer, err := o.negotiate(ctx, nc, request{term: o.Term, host: o.Host, backend: o.Member, mustExist: exists, python2: b.python2.Load()})
	if err == nil {
		b.offer.Store(parseOffer(offer))
		err = o.Confirm(ctx)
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

// connect makes a connection that is encrypted if it has to be.
func (o *DialOptions) connect(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Silence)
	defer cancel()
	dial := o.Client.Dial
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	nc, err := dial(ctx, "tcp", o.Address)
	if err != nil || o.TLS == nil {
		return nc, err
	}
	config := o.TLS.Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(o.Address) // it was looked at before
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, err
	}
	return secure, nil
}

// negotiate says what is wanted, and waits until it is there. It returns what the host says then.
func (o *DialOptions) negotiate(ctx context.Context, nc net.Conn, w request) (offer string, err error) {
	if err := writeLine(nc, w.String()); err != nil {
		return "", err
	}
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
			raidstorage.StillOpening(ctx)
		case "stuck":
		case "ok":
			return rest, nc.SetDeadline(time.Time{})
		case "no":
			newest, err := strconv.ParseUint(rest, 10, 64)
			if err == nil {
				return "", &raidstorage.DeposedError{Term: o.Term, Newest: newest}
			}
			fallthrough
		case "failed":
			return "", fmt.Errorf("host at %s cannot export backend %s: %s", o.Address, o.Member, plaintext.Line(rest))
		default:
			return "", fmt.Errorf("%s is not a cluster port: unexpected response %q", o.Address, line)
		}
	}
}

// dialRPC makes a connection for calls beside ZEO, unless the member has no such capability.
func (b *client) dialRPC(ctx context.Context, capability string) (*rpcConn, error) {
	u := b.offer.Load()
	if !u.has(capability) {
		return nil, &raidstorage.UnsupportedError{Storage: b.Name(), Capability: capability}
	}
	nc, err := b.opts.connect(ctx)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { _ = closeNow(nc) })
	_, err = b.opts.negotiate(ctx, nc, request{term: b.opts.Term, host: b.opts.Host, backend: b.opts.Member, sessionID: u.sessionID})
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		_ = closeNow(nc)
		return nil, err
	}
	return newRPCConn(nc, b.opts.Silence), nil
}
