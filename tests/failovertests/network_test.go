//go:build interop && linux

package failovertests

import (
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// node is a machine of a site, identified by the last byte of its address. The hosts are 1 to 3.
type node byte

const (
	firstClientNode node = 11
	proxyNode       node = 98 // named in HTTPS_PROXY
	operatorNode    node = 99 // runs commands and the name server; no fault affects its links
)

const (
	zeoPort        = 8100
	adminPort      = 8180
	etcdPeerPort   = 8201
	etcdClientPort = 8202
)

func (n node) ip() netip.Addr { return netip.AddrFrom4([4]byte{192, 0, 2, byte(n)}) }

func (n node) address(port uint16) string { return netip.AddrPortFrom(n.ip(), port).String() }

// link is one direction between two nodes.
type link struct{ from, to node }

// linkFault is the state of a link. The zero value is a working link.
type linkFault struct {
	cut     bool
	etcdCut bool
	mtu     int // if not 0, larger packets are dropped without notice
	delay   time.Duration
}

type packet struct {
	data []byte
	due  time.Time
}

// network routes the packets of a site in user space, so it needs neither netem nor a firewall.
type network struct {
	t       *testing.T
	ctx     context.Context
	tasks   sync.WaitGroup
	proxied atomic.Int64 // packets sent to proxyNode

	mu     sync.Mutex // guards the fields below
	nodes  map[node]*namespace
	faults map[link]linkFault
	queues map[link]chan packet // of delayed packets
}

func newNetwork(t *testing.T) *network {
	ctx, cancel := context.WithCancel(context.Background())
	n := &network{t: t, ctx: ctx, nodes: map[node]*namespace{}, faults: map[link]linkFault{}, queues: map[link]chan packet{}}
	t.Cleanup(func() {
		cancel()
		for id := range n.nodes {
			n.detach(id)
		}
		n.tasks.Wait()
	})
	return n
}

// attach gives a node a new namespace, which knows no earlier connections.
func (n *network) attach(id node) *namespace {
	ns, err := newNamespace(id.ip())
	testutil.Must(n.t, err)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nodes[id] = ns
	n.tasks.Go(func() {
		buffer := make([]byte, 1<<16)
		for {
			size, err := ns.tun.Read(buffer)
			if err != nil {
				return
			}
			if ipv4 := buffer[0]>>4 == 4; ipv4 {
				n.route(link{id, node(buffer[19])}, buffer[:size])
			}
		}
	})
	return ns
}

func (n *network) detach(id node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	testutil.Must(n.t, n.nodes[id].close())
	delete(n.nodes, id)
}

func (n *network) route(l link, data []byte) {
	switch fault := n.fault(l); {
	case l.to == proxyNode:
		n.proxied.Add(1)
	case fault.cut, fault.etcdCut && isEtcd(data), fault.mtu != 0 && len(data) > fault.mtu:
	case fault.delay == 0:
		n.deliver(l.to, data)
	default:
		select {
		case n.queue(l) <- packet{slices.Clone(data), time.Now().Add(fault.delay)}:
		default: // congestion
		}
	}
}

// isEtcd reports whether an IPv4 packet is from or to a port of etcd.
func isEtcd(data []byte) bool {
	tcp := data[4*(data[0]&0xf):]
	ports := []uint16{binary.BigEndian.Uint16(tcp), binary.BigEndian.Uint16(tcp[2:])}
	return slices.Contains(ports, etcdPeerPort) || slices.Contains(ports, etcdClientPort)
}

func (n *network) queue(l link) chan<- packet {
	n.mu.Lock()
	defer n.mu.Unlock()
	if queue, ok := n.queues[l]; ok {
		return queue
	}
	queue := make(chan packet, 4096)
	n.queues[l] = queue
	n.tasks.Go(func() {
		for {
			select {
			case p := <-queue:
				if backoff.Sleep(n.ctx, time.Until(p.due)) == nil {
					n.deliver(l.to, p.data)
				}
			case <-n.ctx.Done():
				return
			}
		}
	})
	return queue
}

func (n *network) deliver(to node, data []byte) {
	n.mu.Lock()
	ns := n.nodes[to]
	n.mu.Unlock()
	if ns != nil {
		_, _ = ns.tun.Write(data) // fails if the node was just detached
	}
}

func (n *network) fault(l link) linkFault {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.faults[l]
}

// change modifies the link from one node to another.
func (n *network) change(from, to node, f func(*linkFault)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	fault := n.faults[link{from, to}]
	f(&fault)
	n.faults[link{from, to}] = fault
}

func (n *network) changeBoth(a, b node, f func(*linkFault)) {
	n.change(a, b, f)
	n.change(b, a, f)
}

func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.faults)
}
