package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// DefaultLease is the default of [Options.Lease].
const DefaultLease = 3 * time.Second

// Options specifies how to connect to etcd and which cluster's keys to use.
type Options struct {
	// Endpoints lists the client URLs of the etcd servers, such as http://10.0.0.1:2379. If an
	// endpoint does not respond, the client switches to the next one. It returns to the first
	// one when [Election.Warning] finds that to be the fastest.
	Endpoints []string
	// GetEndpoints, if not nil, replaces Endpoints, for members that change at run time. It is called for
	// each request, possibly concurrently. Its URLs have no trailing slash. While it returns none,
	// requests wait until their timeout.
	GetEndpoints func() []string
	// Cluster is the name that distinguishes this cluster from others in the same etcd.
	Cluster string
	// User and Password are the etcd credentials. If they are empty, the client does not log in.
	User, Password string
	// RereadPassword, if not nil, is called by [Election.Warning] and when etcd refuses the password, possibly
	// concurrently. If etcd accepts its result, that replaces Password.
	RereadPassword func(context.Context) (string, error)
	// TLS configures connections to https URLs. If it is nil, the system's CAs are trusted.
	TLS *tls.Config
	// GetTLS, if not nil, replaces TLS. It is called for each new connection, possibly
	// concurrently, so that renewed certificates and CAs take effect without a restart.
	GetTLS func() *tls.Config
	// Describe, if not nil, returns what errors and warnings call an endpoint, instead of its URL.
	Describe func(endpoint string) string
	// Dial, if not nil, replaces [net.Dialer.DialContext].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Lease is how long the leader lock remains held after its last renewal. It must be a whole
	// number of seconds; 0 means [DefaultLease]. By default, etcd grants no lease shorter than 2 s.
	// Lease is also the timeout of a request. If there are several endpoints, the next one is
	// tried too after each quarter of it.
	Lease time.Duration
}

// validate fills in defaults, and returns an error for each invalid option, joined.
func (o *Options) validate() error {
	var errs []error
	wrong := func(format string, args ...any) {
		errs = append(errs, &storage.InvalidError{Op: "etcd", Reason: fmt.Sprintf(format, args...)})
	}
	if len(o.Endpoints) == 0 && o.GetEndpoints == nil {
		wrong("no endpoint; specify at least one, as http://HOST:2379")
	}
	o.Endpoints = slices.Clone(o.Endpoints)
	for i, endpoint := range o.Endpoints {
		u, err := url.Parse(endpoint)
		switch {
		case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.RawQuery != "" || u.Fragment != "":
			wrong("endpoint %d is not a valid etcd URL; write it as http://HOST:2379", i+1) // the URL may contain a password
		case u.User != nil:
			wrong("endpoint %s contains a user name; set User and Password instead", u.Host)
		default:
			o.Endpoints[i] = strings.TrimRight(endpoint, "/")
		}
	}
	if o.Cluster == "" {
		wrong("the name of the cluster is missing")
	}
	if o.User == "" && o.Password != "" {
		wrong("a password is set without a user")
	}
	if o.Describe == nil {
		o.Describe = func(endpoint string) string { return endpoint }
	}
	if o.Dial == nil {
		o.Dial = new(net.Dialer).DialContext
	}
	o.Lease = cmp.Or(o.Lease, DefaultLease)
	if o.Lease < time.Second || o.Lease%time.Second != 0 {
		wrong("invalid lease %v: it must be a positive whole number of seconds", o.Lease)
	}
	return errors.Join(errs...)
}
