package etcd

// Any request may be repeated, on any member, if its response was lost. That is harmless for reads,
// and for leases, which expire. Every write is conditional on the key that it changes, so a
// repeated write is rejected, and the response shows whether the first attempt succeeded. No write
// is therefore applied twice, and a delayed one cannot overwrite a later one.

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

const (
	// maxResponse bounds a response, in bytes. A membership record has a few kB.
	maxResponse = 4 << 20
	// retryDelay is the delay before an endpoint that has failed is tried again.
	retryDelay = 100 * time.Millisecond
)

// client sends requests to the members of an etcd cluster.
type client struct {
	opts Options
	http *http.Client

	mu        sync.Mutex // guards the fields below
	preferred string     // the endpoint to try first
	answered  time.Time  // when that endpoint last did
	token     string     // from the last login
	password  string     // the last one that etcd has accepted, or else the initial one
}

func newClient(o Options) *client {
	// With HTTP/2, an abandoned request would leave its connection open, although it may be dead.
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	// The transport uses no proxy, because leader election must not depend on one.
	transport := &http.Transport{
		Protocols:           &protocols,
		TLSClientConfig:     o.TLS.Clone(),
		MaxIdleConnsPerHost: 8,
		IdleConnTimeout:     time.Minute,
	}
	bounded := func(dial dialFunc) dialFunc { // the transport lets a dial outlive its request
		return func(ctx context.Context, network, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, max(o.Lease, probeTimeout))
			defer cancel()
			return dial(ctx, network, address)
		}
	}
	transport.DialContext = bounded(o.Dial)
	if o.GetTLS != nil {
		transport.DialTLSContext = bounded(o.dialTLS)
	}
	return &client{opts: o, password: o.Password, http: &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

func (o *Options) dialTLS(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := o.Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	config := cmp.Or(o.GetTLS().Clone(), new(tls.Config))
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(address)
	}
	secure := tls.Client(nc, config)
	if err := secure.HandshakeContext(ctx); err != nil {
		_ = nc.Close()
		return nil, err
	}
	return secure, nil
}

// gRPC status codes of etcd's errors.
const (
	codeInvalid          = 3
	codeNotFound         = 5
	codeExists           = 6
	codeDenied           = 7
	codeExhausted        = 8
	codeOutOfRange       = 11
	codeNotAuthenticated = 16
)

// serverError is an error response.
type serverError struct {
	Status  int    `json:"-"` // the HTTP status
	Code    int    `json:"code"`
	Message string `json:"message"`
}

func (e *serverError) Error() string {
	if e.Status == http.StatusNotFound && !strings.HasPrefix(e.Message, "etcdserver:") {
		return fmt.Sprintf("unexpected response %q; check that the endpoint is etcd 3.4 or later", e.Message)
	}
	if strings.Contains(e.Message, "CommonName of client") {
		return "client certificate has a Common Name, which etcd's JSON gateway rejects while authentication is enabled; use a certificate without one"
	}
	return e.Message
}

// final reports whether the other members would give the same answer. Any other error is a state of
// one member, which may be a learner, overloaded or shutting down.
func (e *serverError) final() bool {
	if e.Code == codeExhausted {
		return strings.Contains(e.Message, "database space exceeded") || strings.Contains(e.Message, "larger than max")
	}
	return slices.Contains([]int{codeInvalid, codeNotFound, codeExists, codeDenied, codeOutOfRange, codeNotAuthenticated}, e.Code)
}

// needsLogin reports whether the request was refused because it had no valid token.
func (e *serverError) needsLogin() bool {
	return e.Code == codeNotAuthenticated || e.Code == codeInvalid &&
		(strings.HasSuffix(e.Message, "user name is empty") || strings.HasSuffix(e.Message, "auth store is old")) // permissions have changed
}

// call sends in to path and decodes the response into out. It tries the endpoints in turn until one
// responds, ctx is done, or a lease period has passed. retried reports whether the request was sent
// more than once.
func (c *client) call(ctx context.Context, path string, in, out any) (retried bool, err error) {
	body, err := json.Marshal(in)
	if err != nil {
		return false, err
	}
	bounded, cancel := context.WithTimeout(ctx, c.opts.Lease)
	defer cancel()
	endpoints, at, _ := c.current()
	for ; len(endpoints) == 0; endpoints, at, _ = c.current() {
		if backoff.Sleep(bounded, retryDelay) != nil {
			return false, cmp.Or(ctx.Err(), errNoEndpoint)
		}
	}
	a, sent := c.race(bounded, slices.Concat(endpoints[at:], endpoints[:at]), path, body)
	switch {
	case a.conclusive():
		c.prefer(a.endpoint)
	case !errors.Is(ctx.Err(), context.Canceled): // calls may be too short to get to the next one
		c.moveOn(endpoints[(at+1)%len(endpoints)])
	}
	if err = a.err; err == nil {
		err = json.Unmarshal(a.response, out)
	}
	if err != nil {
		err = fmt.Errorf("etcd %s: %w", c.opts.Describe(a.endpoint), err)
	}
	if why := ctx.Err(); !a.conclusive() && why != nil && !errors.Is(err, why) {
		err = fmt.Errorf("%w: %w", err, why)
	}
	return sent > 1, err
}

// attempt is the outcome of a request to one endpoint.
type attempt struct {
	endpoint string
	response []byte
	err      error
}

func (a attempt) conclusive() bool {
	refused, ok := errors.AsType[*serverError](a.err)
	return a.err == nil || ok && refused.final()
}

// race returns the first conclusive attempt, or a failed one when ctx is done, and the number of requests.
// It adds the next endpoint when the last one has failed or is slow. A slow attempt continues, because with a
// distant member in the quorum the others are no faster.
func (c *client) race(ctx context.Context, endpoints []string, path string, body []byte) (result attempt, sent int) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	results, used := make(chan attempt, len(endpoints)), 0
	send := func(endpoint string, delay time.Duration) {
		sent++
		group.Go(func() {
			backoff.Sleep(ctx, delay)
			response, err := c.exchange(ctx, endpoint, path, body)
			results <- attempt{endpoint, response, err}
		})
	}
	slow := time.NewTimer(c.opts.Lease / 4)
	defer slow.Stop()
	for widen := true; ; {
		if widen && used < len(endpoints) {
			send(endpoints[used], 0)
			slow.Reset(c.opts.Lease / 4)
			used++
		}
		select {
		case <-slow.C:
			widen = true
		case a := <-results:
			ended := ctx.Err() != nil
			if a.conclusive() || !ended || result.err == nil { // otherwise it was merely cut short
				result = a
			}
			if a.conclusive() || ended {
				return result, sent
			}
			send(a.endpoint, retryDelay)
			widen = a.endpoint == endpoints[used-1]
		}
	}
}

var errNoEndpoint = errors.New("this host has not joined an etcd cluster yet")

// current returns the endpoints, the index of the preferred one, and the token.
func (c *client) current() (endpoints []string, at int, token string) {
	endpoints = c.opts.Endpoints
	if c.opts.GetEndpoints != nil {
		endpoints = c.opts.GetEndpoints()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return endpoints, max(slices.Index(endpoints, c.preferred), 0), c.token
}

// prefer makes later calls begin with an endpoint that has just answered.
func (c *client) prefer(endpoint string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.preferred, c.answered = endpoint, time.Now()
}

// moveOn makes later calls begin with next, unless the preferred endpoint is merely slow.
func (c *client) moveOn(next string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.answered) > min(c.opts.Lease, DefaultLease) {
		c.preferred = next
	}
}

// exchange sends a request to one endpoint, and logs in if that is needed.
func (c *client) exchange(ctx context.Context, endpoint, path string, body []byte) ([]byte, error) {
	_, _, token := c.current()
	response, err := c.read(ctx, endpoint, path, token, body)
	refused, ok := errors.AsType[*serverError](err)
	if !ok || c.opts.User == "" || !refused.needsLogin() {
		return response, err
	}
	c.forgetToken(token)
	if token, err = c.logIn(ctx, endpoint); err != nil {
		return nil, err
	}
	return c.read(ctx, endpoint, path, token, body)
}

func (c *client) read(ctx context.Context, endpoint, path, token string, body []byte) ([]byte, error) {
	response, err := c.post(ctx, endpoint, path, token, body)
	if err != nil {
		return nil, err
	}
	defer response.Close()
	text, err := io.ReadAll(io.LimitReader(response, maxResponse+1))
	if err != nil {
		return nil, trimHTTPError(err)
	}
	if len(text) > maxResponse {
		return nil, fmt.Errorf("response exceeds %d bytes", maxResponse)
	}
	if !json.Valid(text) { // not etcd, but another endpoint may be
		return nil, errors.New("response is not valid JSON")
	}
	if bytes.HasPrefix(text, []byte(`{"error"`)) {
		if refused := parseError(text); refused != nil {
			return nil, refused
		}
	}
	return text, nil
}

// post sends one request and returns the body of a successful response. The caller must close it.
func (c *client) post(ctx context.Context, endpoint, path, token string, body []byte) (io.ReadCloser, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, endpoint+"/v3/"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", token)
	}
	response, err := c.http.Do(r)
	if err != nil {
		return nil, trimHTTPError(err)
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, 4096))
	if err != nil {
		return nil, trimHTTPError(err)
	}
	refused := parseError(text)
	if refused == nil {
		refused = &serverError{Message: fmt.Sprintf("%s: %.100q", response.Status, strings.TrimSpace(string(text)))}
	}
	refused.Status = response.StatusCode
	return nil, refused
}

// parseError returns the error in a response body, or nil. Streaming calls such as lease/keepalive
// report errors in another format, and may do so with status 200.
func parseError(text []byte) *serverError {
	var plain serverError
	if json.Unmarshal(text, &plain) == nil && plain.Message != "" {
		return &plain
	}
	var stream struct {
		Error struct {
			serverError
			Code34 int `json:"grpc_code"` // etcd 3.4
		} `json:"error"`
	}
	if json.Unmarshal(text, &stream) != nil || stream.Error.Message == "" {
		return nil
	}
	return &serverError{Code: cmp.Or(stream.Error.Code, stream.Error.Code34), Message: stream.Error.Message}
}

// trimHTTPError simplifies an error of package http. It removes the URL, which the caller adds.
func trimHTTPError(err error) error {
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.New("request timed out")
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "remote error" && strings.Contains(e.Error(), "certificate") {
		return fmt.Errorf("client certificate is missing or was rejected: %w", e)
	}
	return err
}
