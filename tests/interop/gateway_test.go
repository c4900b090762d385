//go:build interop

package interop_test

import (
	"context"
	"errors"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestZODBSuitesThroughAStandby runs ZODB's and ZEO's tests against a gateway that reads the second
// backend of a mirror, and forwards the rest. RAIDSTORAGE_STANDBY_SUITES=1 runs them all.
func TestZODBSuitesThroughAStandby(t *testing.T) {
	t.Parallel()
	suites := []suite{{name: "selection", match: `^testZEO\.BlobAdapted.*(Blob|Conflict|SimpleIter|SimpleTransactionalUndo|ReadCurrent|checkCurrent|History|WriteAfterAbort)`, leaveOut: slowCases, level: 1, least: 8, shards: 1}}
	if _, all := seeded.Env(t, "RAIDSTORAGE_STANDBY_SUITES"); all {
		suites = []suite{
			{name: "all", leaveOut: `BlobWritable.*\.test|SSLTests\.test|^RaceTests`, level: 1, least: 300, shards: 5},
			{name: "races", match: `^RaceTests\.`, level: 10, seconds: 200, least: 3, shards: 2},
			{name: "msgpack", msgpack: true, match: storageCases, leaveOut: slowCases, level: 1, least: 120, shards: 2},
			{name: "merges", serverMerges: true, match: `ConflictResolution|Resolve|Unresolvable|BlobAdapted.*[uU]ndo`, level: 1, least: 25, shards: 1},
		}
	}
	for _, s := range suites {
		s.python, s.kind, s.standby = "RAIDSTORAGE_PYTHON", inMirror, true
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			s.run(t)
		})
	}
}

// startStandby starts a gateway that listens as spec says, and follows the server.
func (s *server) startStandby(ctx context.Context, spec serverSpec, cfg zeoserver.Config) error {
	leader := s.address
	l, err := listen(spec)
	if err != nil {
		return err
	}
	s.address = l.Addr().String()
	first := make(chan net.Listener, 1)
	first <- l
	settings := gateway.Config{
		ZEO: cfg, Replicas: make(map[string][]gateway.Replica), Silence: time.Minute,
		Leaders: func() ([]string, error) { return []string{leader}, nil },
		Listen: func(context.Context) ([]net.Listener, error) {
			select {
			case l := <-first:
				return []net.Listener{l}, nil
			default:
				return nil, errors.New("the gateway has lost its clients")
			}
		},
	}
	for name, section := range spec.Storages {
		settings.Storages = append(settings.Storages, name)
		settings.Replicas[name] = []gateway.Replica{{Name: "m-b", Hold: func() (storage.Storage, func() bool) {
			if section.exported.Exporter == nil {
				return nil, nil
			}
			backend, valid := section.exported.Hold()
			if backend != nil && section.Delayed {
				backend = delayedBackend{storage.Forwarder{Inner: backend}}
			}
			return backend, valid
		}}}
	}
	s.standby = gateway.New(settings)
	for !s.standby.Serving() && err == nil {
		err = backoff.Sleep(ctx, time.Millisecond)
	}
	return err
}

// delayedBackend is like delayed, for a standby's own backend.
type delayedBackend struct{ storage.Forwarder }

func (d delayedBackend) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	r, err := d.Inner.LoadBefore(ctx, oid, before)
	return r, errors.Join(err, backoff.Sleep(ctx, 10*time.Millisecond))
}

// probe returns the status of a GET at the host's admin API, or 0.
func (h *clusterHost) probe(ctx context.Context, path string) int {
	r, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+h.admin+path, nil)
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0
	}
	defer answer.Body.Close()
	return answer.StatusCode
}

// newServingCluster starts three hosts, and returns them, the leader first, when all serve clients.
func newServingCluster(ctx context.Context, t *testing.T) (*clusterRig, []*clusterHost) {
	t.Helper()
	c := newCluster(ctx, t, "one", "two", "three")
	for _, h := range c.hosts {
		h.start(ctx)
	}
	return c, c.serving(ctx)
}

func (c *clusterRig) serving(ctx context.Context) []*clusterHost {
	c.t.Helper()
	c.awaitHealthy(ctx)
	hosts := []*clusterHost{c.leader(ctx)}
	for _, h := range c.hosts {
		within(c.t, time.Minute, "host "+h.name+" to serve", func() bool { return h.probe(ctx, "/servingz") == http.StatusOK })
		if h != hosts[0] {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// Each client knows one host only. None notices a switchover, and the client of a standby does not
// notice that the leader is killed.
func TestClientsOutlastChangesOfTheLeader(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c, hosts := newServingCluster(ctx, t)
	if got := hosts[1].probe(ctx, "/readyz"); got != http.StatusServiceUnavailable {
		t.Errorf("a standby answers %d at /readyz", got)
	}
	f := newClientGroup(ctx, t, hosts[2].zeo, 3)
	f.think = 10 * time.Millisecond
	f.mixClients()
	for i, client := range f.clients {
		client.address = hosts[i].zeo
	}
	f.startAll(ctx, t)
	f.allCommit(ctx, t, 5)
	if code, text := hosts[0].adminCommand(ctx, "switchover", hosts[1].name); code != 0 {
		t.Fatalf("switchover: %d, %s", code, text)
	}
	f.listen(t)
	f.allCommit(ctx, t, 5)

	// With other writers, one of them could win against a vote that the dead leader had answered.
	f.stop(ctx, t, f.clients[:2]...)
	f.end(ctx, t, f.clients[1])
	hosts[1].kill(ctx)
	f.listen(t)
	f.awaitCommitsOf(ctx, t, 5, f.clients[2])
	f.stop(ctx, t, f.clients[2])
	f.compare(ctx, t, f.clients[0], f.clients[2])
	f.end(ctx, t, f.clients[0])
	f.end(ctx, t, f.clients[2])
	f.noFailures(t)
	hosts[1].start(ctx)
	c.awaitHealthy(ctx)
	f.files(ctx, t, c.stopAll(ctx)...)
}

func TestProbesSupportARollingUpdate(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c, hosts := newServingCluster(ctx, t)
	stale := hosts[1]
	awaitSynced := func(except *clusterHost) {
		t.Helper()
		for _, h := range hosts {
			within(t, time.Minute, "the probe of host "+h.name, func() bool { return (h.probe(ctx, "/servingz?synced") == http.StatusOK) == (h != except) })
		}
	}
	awaitSynced(nil)
	if code, text := hosts[0].adminCommand(ctx, "disable", "of-"+stale.name); code != 0 {
		t.Fatalf("disable: %d, %s", code, text)
	}
	awaitSynced(stale)
	if got := stale.probe(ctx, "/servingz"); got != http.StatusOK {
		t.Errorf("a standby with a stale backend answers %d at /servingz", got)
	}
	if code, text := hosts[0].adminCommand(ctx, "recover", "of-"+stale.name); code != 0 {
		t.Fatalf("recover: %d, %s", code, text)
	}
	awaitSynced(nil)
	c.stopAll(ctx)
}
