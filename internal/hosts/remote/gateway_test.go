package remote_test

import (
	"io"
	"net"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/hosts/remote"
)

func TestOnlyALeaderAcceptsAGateway(t *testing.T) {
	t.Parallel()
	for want, gateway := range map[string]func() func(net.Conn){
		"served":         func() func(net.Conn) { return func(nc net.Conn) { _, _ = io.WriteString(nc, "served") } },
		"not the leader": func() func(net.Conn) { return nil },
		"older version":  nil,
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server, served := remote.NewServer(remote.ServerConfig{Gateway: gateway}), make(chan error)
		go func() { served <- server.Serve(l) }()
		var got []byte
		if nc, err := remote.DialGateway(t.Context(), l.Addr().String(), nil); err != nil {
			got = []byte(err.Error())
		} else {
			got, _ = io.ReadAll(nc)
			_ = nc.Close()
		}
		if !strings.Contains(string(got), want) {
			t.Errorf("got %q, want %q", got, want)
		}
		_ = server.Close()
		<-served
	}
}
