package member

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
)

const (
	// probeTimeout covers a handshake with a distant host, and its check for a quorum.
	probeTimeout = 3 * time.Second
	// dialTimeout is what a dead host adds to each step of a start. It allows for one lost packet.
	dialTimeout = 1500 * time.Millisecond
	maxMessage  = 1 << 20 // in bytes
)

// newHTTP returns both ends of the client port. They accept only certificates of hosts (rule J6).
func (p *process) newHTTP() (*http.Server, *http.Client, error) {
	config, err := p.spec.Secrets.TLS(hostkey.Host)
	if err != nil {
		return nil, nil, err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET "+probePath, p.serveProbe)
	mux.HandleFunc("POST "+joinPath, p.serveJoin)
	mux.HandleFunc("/v3/", p.serveEtcd)
	server := &http.Server{
		Handler: mux, TLSConfig: config, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute,
		ErrorLog: log.New(io.Discard, "", 0), // the other end reports a failed handshake
	}
	return server, &http.Client{Transport: &http.Transport{
		TLSClientConfig: config, DialContext: (&net.Dialer{Timeout: dialTimeout}).DialContext,
		TLSHandshakeTimeout: probeTimeout, IdleConnTimeout: time.Minute,
	}}, nil
}

func (p *process) serveProbe(w http.ResponseWriter, r *http.Request) {
	a, m := p.snapshot()
	for _, v := range m.members(r.Context()) {
		a.Members = append(a.Members, uint64(v.ID))
	}
	if a.hasQuorum() {
		a.Checksum = m.checksum()
	}
	json.NewEncoder(w).Encode(a)
}

func (p *process) serveJoin(w http.ResponseWriter, r *http.Request) {
	var request application
	me, m := p.snapshot()
	var a admission
	err := json.NewDecoder(io.LimitReader(r.Body, maxMessage)).Decode(&request)
	switch {
	case err != nil:
	case m == nil || request.Store != me.Store:
		err = errors.New("this host has no member of that store")
	case request.Name == me.Name || me.Hosts[request.Name] != request.Address:
		err = errors.New("the configuration does not list that host")
	default:
		a, err = m.admit(r.Context(), request.host)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	json.NewEncoder(w).Encode(a)
}

// serveEtcd answers at once if this member cannot serve the request, so that the client tries the next.
func (p *process) serveEtcd(w http.ResponseWriter, r *http.Request) {
	me, m := p.snapshot()
	var problem string
	switch {
	case m == nil:
		problem = "this host runs no member"
	case !hostkey.Admits(me.Store.ID, r.TLS.ServerName):
		problem = "this host belongs to another store"
	case m.Server.Lead() == 0:
		problem = "etcdserver: no leader"
	default:
		m.api.ServeHTTP(w, r)
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
	json.NewEncoder(w).Encode(map[string]string{"message": problem})
}

// errOtherSecret is the result of a handshake in which either end does not trust the other.
var errOtherSecret = errors.New("it has another secret; install the same secret file on all hosts, and restart the host whose file was wrong")

// request sends in, or a GET request if in is nil, to the client port of a host, and decodes the reply.
func (p *process) request(ctx context.Context, address, path string, in, out any) error {
	method, body := http.MethodGet, []byte(nil)
	if in != nil {
		method = http.MethodPost
		body, _ = json.Marshal(in)
	}
	r, err := http.NewRequestWithContext(ctx, method, urlOf(address, clientPort)+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	response, err := p.client.Do(r)
	if err != nil {
		return explain(err, offsetPort(address, clientPort))
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxMessage))
	if err != nil {
		return explain(err, offsetPort(address, clientPort))
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%.200s", bytes.TrimSpace(text))
	}
	return json.Unmarshal(text, out)
}

// explain shortens the error of a request. It drops the local port, so that the same fault has the same
// text each time and is logged once.
func explain(err error, address string) error {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	if untrusted || strings.Contains(err.Error(), "unknown certificate authority") {
		return errOtherSecret
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err
		if e.Timeout() {
			return fmt.Errorf("%s does not answer", address)
		}
	}
	if e, ok := errors.AsType[*net.DNSError](err); ok {
		return fmt.Errorf("cannot resolve %s", e.Name)
	}
	if e, ok := errors.AsType[*net.OpError](err); ok {
		err = e.Err
	}
	return fmt.Errorf("%s: %w", address, err)
}

func (p *process) probe(ctx context.Context, h host) result {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	r := result{host: h}
	if r.err = p.request(ctx, h.Address, probePath, nil, &r.answer); r.err == nil && r.answer.Name != h.Name {
		r = result{host: h, err: fmt.Errorf("host %s answers at %s", r.answer.Name, h.Address)}
	}
	return r
}
