package daemon

// Standbys and witnesses exchange little until the leader is lost, so a blocked or slow link between them would
// show only then. Each host therefore connects to the others regularly, and announces what it finds.

import (
	"context"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/linkprobe"
)

const (
	linkInterval, linkTimeout = time.Second, 1500 * time.Millisecond
	// linkSamples is how many probes must agree that a link is down or slow.
	linkSamples = 3
	// payloadRounds is how often a probe of a working link has a payload. Traffic to a witness may cost money.
	payloadRounds = 5
	// latencyStep is the precision of an announced latency. Each change is a write in etcd.
	latencyStep = 25 * time.Millisecond
	// lastChance is how long a takeover tries to connect to a host whose last probe has failed.
	lastChance = 500 * time.Millisecond
	// brokenLinkDelay outlasts the heartbeat of a host that has stopped.
	brokenLinkDelay = 8 * time.Second
	// noAnswer is the round-trip time of a failed probe.
	noAnswer = time.Duration(math.MaxInt64)
)

// link is the state of the path to another host.
type link struct {
	samples [linkSamples]time.Duration // the latest round-trip times
	latency time.Duration              // as announced, or noAnswer
	proven  time.Time                  // when the last probe began whose payload has arrived
}

// with returns l after one more probe.
func (l link) with(took time.Duration) link {
	copy(l.samples[1:], l.samples[:])
	l.samples[0] = took
	if best := slices.Min(l.samples[:]); best == noAnswer {
		l.latency = noAnswer
	} else if (best - l.latency).Abs() > latencyStep*3/4 {
		l.latency = best.Round(latencyStep)
	}
	return l
}

// links holds the paths to the other hosts.
type links struct {
	mu     sync.Mutex // guards the fields below
	byHost map[string]link
	rounds int
}

// current returns the fields Unreachable and Latency of [cluster.Host].
func (l *links) current() (unreachable []string, latency map[string]time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	latency = make(map[string]time.Duration)
	for _, name := range slices.Sorted(maps.Keys(l.byHost)) {
		if d := l.byHost[name].latency; d == noAnswer {
			unreachable = append(unreachable, name)
		} else if d > 0 {
			latency[name] = d
		}
	}
	return unreachable, latency
}

// needsPayload reports whether the next probe of a host must show that full-sized packets arrive.
func (l *links) needsPayload(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rounds%payloadRounds == 0 || l.byHost[name].samples[0] == noAnswer
}

func (l *links) justFailed(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byHost[name].samples[0] == noAnswer
}

// mayExplain reports whether the link to a host is down, and may have been since the given time.
func (l *links) mayExplain(name string, since time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byHost[name].samples[0] == noAnswer && l.byHost[name].proven.Before(since)
}

// probeLinks connects to the cluster port of each other host once.
func (h *host) probeLinks(ctx context.Context) {
	if !h.admission.mayDial() {
		return
	}
	hosts := h.ownCluster().Hosts
	began, took, payload := time.Now(), make([]time.Duration, len(hosts)), make([]bool, len(hosts))
	var group sync.WaitGroup
	for i, v := range hosts {
		if v.Name == h.name {
			continue
		}
		payload[i] = h.links.needsPayload(v.Name)
		group.Go(func() { took[i] = h.probeLink(ctx, v, payload[i]) })
	}
	group.Wait()
	h.links.mu.Lock()
	defer h.links.mu.Unlock()
	next := make(map[string]link)
	for i, v := range hosts {
		l := h.links.byHost[v.Name].with(took[i])
		if payload[i] && took[i] != noAnswer {
			l.proven = began
		}
		next[v.Name] = l
	}
	h.links.byHost = next
	h.links.rounds++
}

// probeLink returns the round-trip time to a host, or noAnswer.
func (h *host) probeLink(ctx context.Context, to config.Host, payload bool) time.Duration {
	dialing, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()
	began := time.Now()
	nc, err := h.Dial(dialing, "tcp", to.Address.String())
	if err != nil {
		return noAnswer
	}
	took := time.Since(began)
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { nc.Close() })()
	if payload && linkprobe.Send(nc, linkTimeout) != nil {
		return noAnswer
	}
	return took
}

// dialAsLeader implements [config.Cluster.Dial]. A takeover would otherwise wait for the backends of the lost
// leader for the whole open timeout.
func (h *host) dialAsLeader(ctx context.Context, network, address string) (net.Conn, error) {
	for name, listed := range hostAddresses(h.ownCluster()) {
		if listed == address && h.links.justFailed(name) && h.runner.Status().Role == cluster.TakingOver {
			ctx, cancel := context.WithTimeout(ctx, lastChance)
			defer cancel()
			return h.Dial(ctx, network, address)
		}
	}
	return h.Dial(ctx, network, address)
}

// brokenLinks describes the links that are down between running hosts, or returns "".
func brokenLinks(st cluster.Status) string {
	var all []string
	for _, from := range st.Hosts {
		for _, to := range st.Hosts {
			if st.Err == "" && slices.Contains(from.Unreachable, to.Name) {
				all = append(all, "host "+from.Name+" cannot connect to the cluster port of host "+to.Name)
			}
		}
	}
	return strings.Join(all, "; ")
}
