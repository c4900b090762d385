package config_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"net"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
)

// answeringPort serves the cluster port of a host that has the secrets and the store of c. It returns the address.
func answeringPort(t *testing.T, c config.Cluster) string {
	c.Self, c.Hosts = "self", []config.Host{{Name: "self", Address: config.Address{Host: "127.0.0.1"}}}
	l, err := config.ListenForHosts(t.Context(), &c)
	if err != nil {
		t.Fatal(err)
	}
	port := remote.NewServer(remote.ServerConfig{Answer: func(context.Context, string) (string, func(net.Conn)) { return "yes", nil }})
	var serving sync.WaitGroup
	serving.Go(func() { _ = port.Serve(l) })
	t.Cleanup(func() {
		_ = port.Close()
		serving.Wait()
	})
	return l.Addr().String()
}

// The signatures of a full handshake cost as much as the rest of it, and a takeover has several for each database.
func TestHostsResumeTheirSessionsWithEachOther(t *testing.T) {
	t.Parallel()
	own := config.Cluster{SecretFile: "secret", Secrets: []string{rand.Text()}, Store: func() string { return "first" }}
	stores := make(chan string, 1) // a value moves the other hosts to another store, for one connection
	other := own
	other.Store = func() string {
		select {
		case store := <-stores:
			return store
		default:
			return "first"
		}
	}
	addresses := []string{answeringPort(t, other), answeringPort(t, other)}
	dialTLS := config.DialTLS(&own)
	ask := func(address string) (resumed bool, err error) {
		secure, err := dialTLS()
		if err != nil {
			return false, err
		}
		_, nc, err := remote.Ask(t.Context(), address, secure, "ready")
		if err != nil {
			return false, err
		}
		defer nc.Close()
		return nc.(*tls.Conn).ConnectionState().DidResume, nil
	}
	for round := range 3 {
		for _, address := range addresses {
			if resumed, err := ask(address); err != nil || resumed != (round > 0) {
				t.Errorf("connection %d to %s: resumed is %v, error %v", round+1, address, resumed, err)
			}
		}
	}
	stores <- "second"
	if _, err := ask(addresses[0]); err == nil {
		t.Error("a session is resumed with a host that has moved to another store (rule J8)")
	}
}
