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

// defaultSilence is how long a host may be unresponsive by default.
const defaultSilence = 3 * time.Second

// DialOptions specifies the backend that [Dial] connects to. Its fields are those of
// cluster.BorrowOptions, which documents them and is converted to this type.
type DialOptions struct {
	Address string
	Member  string
	Host    string
	Term    uint64

	Confirm func(context.Context) error

	TLS     *tls.Config
	Silence time.Duration
	Client  zeoclient.Options
}

// validate returns an error for each invalid option, joined.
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

// Dial connects the leader of a term to a backend on another host. It returns a
// [*raidstorage.DeposedError] if a later term has begun.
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

// open starts a session and returns a ZEO client for it.
func (b *client) open(ctx context.Context, exists bool) (*zeoclient.Storage, error) {
	o := &b.opts
	nc, err := b.dialZEO(ctx, exists) // outside zeoclient's timeout: opening a file is slow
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
		default: // the first connection was lost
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

// dialZEO starts a new session and returns its ZEO connection. It confirms the term after the host
// has fenced all earlier leaders (rule H4).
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

// connect opens a connection to the host, with TLS if that is configured.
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
		config.ServerName, _, _ = net.SplitHostPort(o.Address) // Dial has validated it
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, err
	}
	return secure, nil
}

// negotiate sends the request and waits until the host accepts it. It returns the text after "ok".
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

// dialRPC opens an RPC connection to the current session, provided that it offers the capability.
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
