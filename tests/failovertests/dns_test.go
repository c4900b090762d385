//go:build interop && linux

package failovertests

import (
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// dnsMode is the behavior of a site's name server.
type dnsMode string

const (
	dnsWorking  dnsMode = "working"
	dnsSilent   dnsMode = "silent"
	dnsServfail dnsMode = "SERVFAIL"
	dnsNXDomain dnsMode = "NXDOMAIN"
)

// nameServer resolves the names of a site's hosts.
type nameServer struct {
	names map[string]node
	mode  atomic.Value // dnsMode
}

func newNameServer(t *testing.T, ns *namespace, hosts []*host) *nameServer {
	d := &nameServer{names: map[string]node{}}
	d.mode.Store(dnsWorking)
	for _, h := range hosts {
		d.names[h.domainName()] = h.node
	}
	var conn net.PacketConn
	testutil.Must(t, ns.do(func() (err error) {
		conn, err = net.ListenPacket("udp4", operatorNode.address(53))
		return err
	}))
	var serving sync.WaitGroup
	serving.Go(func() {
		query := make([]byte, 1500)
		for {
			size, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if reply := d.answer(query[:size]); reply != nil {
				_, _ = conn.WriteTo(reply, from) // the resolver retries
			}
		}
	})
	t.Cleanup(func() {
		testutil.Must(t, conn.Close())
		serving.Wait()
	})
	return d
}

// answer returns the reply to a well-formed query with one question (RFC 1035, section 4.1), or nil.
func (d *nameServer) answer(query []byte) []byte {
	const headerSize, typeA, classIN, servfail, nxdomain = 12, 1, 1, 2, 3
	var labels []string
	end := headerSize
	for ; query[end] != 0; end += 1 + int(query[end]) {
		labels = append(labels, string(query[end+1:][:query[end]]))
	}
	reply := func(code, answers byte) []byte {
		header := []byte{query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0}
		return append(header, query[headerSize:end+5]...)
	}
	id, known := d.names[strings.Join(labels, ".")]
	switch mode := d.mode.Load(); {
	case mode == dnsSilent:
		return nil
	case mode == dnsServfail:
		return reply(servfail, 0)
	case mode == dnsNXDomain || !known:
		return reply(nxdomain, 0)
	case binary.BigEndian.Uint16(query[end+1:]) != typeA:
		return reply(0, 0)
	}
	record := []byte{0xc0, headerSize, 0, typeA, 0, classIN, 0, 0, 0, 0, 0, 4} // the question's name, no TTL
	return slices.Concat(reply(0, 1), record, id.ip().AsSlice())
}
