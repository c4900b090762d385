package etcd

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
)

// DefaultLease is Options.Lease where that is 0.
const DefaultLease = 3 * time.Second

// Options say how to reach an etcd, and what to look for there.
type Options struct {
	// Endpoints are the URLs of its servers for clients, such as http://10.0.0.1:2379. If one
	// does not answer the next one is asked, and kept to.
	Endpoints []string
	// Cluster is the name that tells this cluster from others in the same etcd.
	Cluster string
	// User and Password log in. Empty: nobody does.
	User, Password string
	// TLS is for https URLs; nil: the system's certificates are trusted.
	TLS *tls.Config
	// GetTLS, if not nil, replaces TLS. It is called for each new connection, possibly concurrently, so that
	// renewed certificates and CAs take effect without a restart.
	GetTLS func() *tls.Config
	// Lease is how long the seat stays taken after its leader has last renewed it: whole
	// seconds, 0 for DefaultLease. By default etcd gives no less than 2 s. A call that etcd does
	// not answer is given up after this time. Of several endpoints, one that hangs gets a
	// quarter of it.
	Lease time.Duration
}

// validate returns all that is wrong, and fills in defaults.
func (o *Options) validate() error {
	var errs []error
	wrong := func(format string, args ...any) {
		errs = append(errs, &raidstorage.InvalidError{Op: "etcd", Reason: fmt.Sprintf(format, args...)})
	}
	if len(o.Endpoints) == 0 {
		wrong("no endpoint; specify at least one, as http://HOST:2379")
	}
	o.Endpoints = slices.Clone(o.Endpoints)
	for i, endpoint := range o.Endpoints {
		u, err := url.Parse(endpoint)
		switch {
		case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.RawQuery != "" || u.Fragment != "":
			wrong("endpoint %d is not a valid etcd URL; write it as http://HOST:2379", i+1) // its text may have a password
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
	if o.Lease == 0 {
		o.Lease = DefaultLease
	}
	if o.Lease < time.Second || o.Lease%time.Second != 0 {
		wrong("invalid lease %v: it must be a positive whole number of seconds", o.Lease)
	}
	return errors.Join(errs...)
}
