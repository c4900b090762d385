package config_test

import (
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// Rule J8. The certificate is issued once, but a host may join a store between two dials.
func TestStandbyNamesItsCurrentStoreInEachDial(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	stores := []string{"", "first", "second"}
	names := make(chan string, len(stores))
	var serving sync.WaitGroup
	defer serving.Wait()
	defer l.Close()
	serving.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			_ = tls.Server(nc, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
				names <- hello.ServerName
				return nil, errors.New("refused")
			}}).HandshakeContext(t.Context())
			_ = nc.Close()
		}
	})
	var store string
	c := &config.Cluster{SecretFile: "secret", Secrets: []string{rand.Text()}, Store: func() string { return store }}
	dialTLS := config.DialTLS(c)
	for _, store = range stores {
		secure, err := dialTLS()
		if err == nil {
			_, err = (&tls.Dialer{Config: secure}).DialContext(t.Context(), "tcp", l.Addr().String())
		}
		if len(names) == 0 {
			t.Fatalf("the standby began no handshake: %v", err)
		}
		if got, want := <-names, hostkey.NameFor(store); got != want {
			t.Errorf("the standby asked for the server name %s, want %s", got, want)
		}
	}
}
