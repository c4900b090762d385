package config

import (
	"context"
	"errors"
	"maps"
	"net"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/tempdir"
)

// DiskProbe returns a function that checks whether this host can write the temporary files that a
// leader needs: uploads from clients, and blobs on their way to and from other hosts. A disk that hangs
// fails the check after a few seconds. The function is not safe for concurrent use.
func (c *Config) DiskProbe() func() error {
	var sets [][]string
	for _, v := range c.Here() {
		if m, ok := v.Kind.(*Mirror); ok {
			sets = append(sets, tempDirs(v), m.ownTempDirs())
		}
	}
	var disks tempdir.Disks
	var err error
	return func() error {
		failing := err != nil
		for _, dirs := range sets {
			if err = disks.Probe(dirs, failing); err != nil {
				break
			}
		}
		return err
	}
}

// redialTimeout bounds one connection attempt of RetryReachable.
const redialTimeout = time.Second

// noteOpen records whether an attempt to open a backend, named MIRROR/BACKEND, could not connect to its host.
func (s *sessions) noteOpen(backend string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && op.Addr != nil {
		s.unreachable[backend] = op.Addr
	} else {
		delete(s.unreachable, backend)
	}
}

// Retry cancels the retry backoff of a backend that is named as by [MemberName].
func (o *Opened) Retry(backend string) {
	mirror, name, _ := strings.Cut(backend, "/")
	if m := o.Mirrors[mirror]; m != nil {
		m.Retry(name)
	}
}

// RetryReachable dials the hosts that refused or ignored the last connection attempt, and cancels the
// retry backoff of the backends whose host accepts connections again. It is for mirrors from [Config.OpenTerm].
func (o *Opened) RetryReachable(ctx context.Context) {
	o.sessions.mu.Lock()
	unreachable := maps.Clone(o.sessions.unreachable)
	o.sessions.mu.Unlock()
	dialer := net.Dialer{Timeout: redialTimeout}
	for backend, addr := range unreachable {
		if conn, err := dialer.DialContext(ctx, addr.Network(), addr.String()); err == nil {
			_ = conn.Close() // nothing was sent
			o.sessions.noteOpen(backend, nil)
			o.Retry(backend)
		}
	}
}
