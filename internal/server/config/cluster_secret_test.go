package config_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

const testSecret = "ABCDEFGHIJKLMNOPQRSTUVWXYZ"

// embeddedText returns the configuration of two hosts and a witness with an embedded etcd.
func embeddedText(t *testing.T, secret string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret), 0o600); err != nil {
		t.Fatal(err)
	}
	return configtest.ClusterText("  etcd http://10.0.0.1:2379 http://10.0.0.2:2379\n  etcd http://10.0.0.3:2379/\n",
		"  secret-file "+path+"\n",
		"%HOSTS%", "<host three>\naddress 10.99.0.3:8200\nnever-lead true\n</host>")
}

func TestSecretFileFaults(t *testing.T) {
	t.Parallel()
	valid := embeddedText(t, testSecret)
	edit := func(from, to string) string { return strings.Replace(valid, from, to, 1) }
	for want, text := range map[string]string{
		"a secret must be a single word":     embeddedText(t, "short"),
		"which zeoraid init creates":         edit("/secret\n", "/missing\n"),
		"ports that differ by at least 3":    edit("10.99.0.3:8200", "10.99.0.1:8202"),
		"choose a lower one":                 edit("10.99.0.3:8200", "10.99.0.3:65534"),
		"the embedded etcd needs no user":    edit("<host one>", "etcd-user u\netcd-password-file /dev/null\n<host one>"),
		"secret-file already provides":       edit("<host one>", "<ssl>\n</ssl>\n<host one>"),
		"requires secret-file in <cluster>":  configtest.ClusterText("</zeo>", "client-certificates true\n</zeo>"),
		"<ssl> in <zeo> already requires ce": edit("</zeo>", "client-certificates true\n<ssl>\n</ssl>\n</zeo>"),
	} {
		if _, err := configtest.LoadHost(t, text, "one"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestTwoEmbeddedHostsAreWarnedOf(t *testing.T) {
	t.Parallel()
	text := embeddedText(t, testSecret)
	for text, want := range map[string]bool{text: false, strings.Replace(text, "<host three>\naddress 10.99.0.3:8200\nnever-lead true\n</host>", "", 1): true} {
		c, err := configtest.LoadHost(t, text, "one")
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Contains((&config.Error{Faults: c.Warnings}).Error(), "add a witness"); got != want {
			t.Errorf("%d hosts: warnings %v", len(c.Cluster.Hosts), c.Warnings)
		}
	}
}

func TestClusterPortRejectsOtherSecretsAndStores(t *testing.T) {
	t.Parallel()
	host := func(secret, store string) *config.Cluster {
		c, err := configtest.LoadHost(t, embeddedText(t, secret), "one")
		if err != nil {
			t.Fatal(err)
		}
		c.Cluster.Store = func() string { return store }
		return c.Cluster
	}
	server := host(testSecret, "first")
	server.Hosts[0].Address = config.Address{Host: "127.0.0.1"}
	l, err := config.ListenForHosts(t.Context(), server)
	if err != nil {
		t.Fatal(err)
	}
	port := remote.NewServer(remote.ServerConfig{
		Exporter: func(string) *remote.Exporter { return nil },
		Status:   func() ([]byte, error) { return []byte("{}"), nil },
	})
	var serving sync.WaitGroup
	serving.Go(func() { port.Serve(l) })
	defer serving.Wait()
	defer port.Shutdown(context.Background())
	address, err := config.ParseAdminAddress(l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct {
		client   *config.Cluster
		accepted bool
	}{
		"same store":   {host(testSecret, "first"), true},
		"no store yet": {host(testSecret, ""), true},
		"other store":  {host(testSecret, "second"), false},
		"other secret": {host(testSecret+"2", "first"), false},
	} {
		test.client.Hosts[0].Address = address
		if _, err := config.FetchStatus(t.Context(), test.client, "one"); (err == nil) != test.accepted {
			t.Errorf("%s: %v", name, err)
		}
	}
}
