package member

// etcd offers no way to replace its dialer, so this file adapts the member process as a whole.

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// withoutForeignSettings removes the environment variables that are set for other purposes but also
// configure etcd, such as the proxy of a backup.
func withoutForeignSettings(env []string) []string {
	return slices.DeleteFunc(env, func(entry string) bool {
		name, _, _ := strings.Cut(strings.ToUpper(entry), "=")
		return strings.HasSuffix(name, "_PROXY") || strings.HasPrefix(name, "ETCD_") || strings.HasPrefix(name, "GRPC_")
	})
}

// newResolver returns a resolver that answers from the server's table of addresses (rule H25), and uses
// lookup for other names.
func newResolver(table func() hostaddr.Table, lookup hostaddr.Lookup) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() { // until the resolver closes its end
			defer server.Close()
			answerQuery(server, func(name string) []netip.Addr {
				found, known := findName(table(), name)
				if !known {
					found, _ = lookup(ctx, "ip", name)
				}
				return found
			})
		}()
		return client, nil
	}}
}

// findName looks up a rooted name. A listed name with a search domain is known to have no address, so that
// the resolver proceeds to the name itself without waiting for a name server.
func findName(table hostaddr.Table, name string) (found []netip.Addr, known bool) {
	for listed, addresses := range table {
		domain, ok := strings.CutPrefix(strings.ToLower(name), strings.ToLower(strings.TrimSuffix(listed, "."))+".")
		known = known || ok
		if ok && domain == "" {
			return addresses, true
		}
	}
	return nil, known
}

// answerQuery answers one DNS query in the format for TCP. The resolver reports a missing answer.
func answerQuery(conn io.ReadWriter, find func(name string) []netip.Addr) {
	var size uint16
	if binary.Read(conn, binary.BigEndian, &size) != nil {
		return
	}
	var m dnsmessage.Message
	packet := make([]byte, size)
	if _, err := io.ReadFull(conn, packet); err != nil || m.Unpack(packet) != nil || len(m.Questions) != 1 {
		return
	}
	q := m.Questions[0]
	m.Response, m.Authoritative, m.Additionals = true, true, nil
	for _, ip := range find(q.Name.String()) {
		header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
		if ip = ip.Unmap(); ip.Is4() && q.Type == dnsmessage.TypeA {
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: ip.As4()}})
		} else if ip.Is6() && q.Type == dnsmessage.TypeAAAA {
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AAAAResource{AAAA: ip.As16()}})
		}
	}
	if packet, err := m.Pack(); err == nil {
		_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(packet))), packet...))
	}
}
