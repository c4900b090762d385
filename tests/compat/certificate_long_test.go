//go:build long || interop

package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestLimitedCertificates checks that a current server enforces the limits with which a release has issued certificates.
func TestLimitedCertificates(t *testing.T) {
	t.Parallel()
	clients := map[string]struct{ flags, access string }{
		"reader": {"-read-only", "read catalog, read main, read other"},
		"two":    {"-storage catalog -storage main", "read catalog, write catalog, read main, write main"},
		"report": {"-read-only -storage catalog", "read catalog"},
	}
	storages := []string{"catalog", "main", "other"}
	dir := t.TempDir()
	secrets := writeSecret(t, dir)
	if to := recording(); to != "" {
		conf := []string{"<zeo>", "address 127.0.0.1:9100", "</zeo>", "<cluster>", "secret-file " + dir + "/secret"}
		for i, host := range []string{"one", "two", "three"} {
			conf = append(conf, "<host "+host+">", fmt.Sprint("address 127.0.0.1:", 9200+10*i), "</host>")
		}
		conf = append(conf, "</cluster>")
		for _, name := range storages {
			conf = append(conf, "<raidstorage "+name+">", "state-dir "+dir+"/"+name, "<filestorage a>", "host one", "path "+dir+"/"+name+".fs", "</filestorage>", "</raidstorage>")
		}
		writeListing(t, dir+"/zeo.conf", conf)
		for name, c := range clients {
			runIn(t, dir, 0, append([]string{"certificate", "-config", ownConf, name}, strings.Fields(c.flags)...)...)
			saveCertificate(t, dir, name, filepath.Join(to, "limited"))
		}
	}

	settings := config.Server{Addresses: []config.Address{{Path: testutil.ShortDir(t) + "/zeo"}}, ClientCertificates: true, Secrets: secrets}
	listeners, err := settings.Listen(t.Context())
	testutil.Must(t, err)
	cfg := zeoserver.Config{Storages: make(map[string]raidstorage.Storage)}
	for _, name := range storages {
		cfg.Storages[name] = newMirror(t)
	}
	serveZEOOn(t, cfg, listeners[0])
	for _, fixture := range released(t, "limited") {
		for name, c := range clients {
			var access []string
			for _, storage := range storages {
				for _, mode := range []string{"read", "write"} {
					s, err := zeoclient.Open(t.Context(), zeoclient.Options{
						Addresses: []string{settings.Addresses[0].Path}, Storage: storage, ReadOnly: mode == "read", TLS: loadTLS(t, fixture, name),
					})
					if err != nil {
						t.Logf("%s: %s %s: %v", name, mode, storage, err)
						continue
					}
					access = append(access, mode+" "+storage)
					testutil.Must(t, s.Close())
				}
			}
			if got := strings.Join(access, ", "); got != c.access {
				t.Errorf("%s: the certificate with %s allows %q, want %q", fixture, c.flags, got, c.access)
			}
		}
	}
}

// saveCertificate copies the two files that zeoraid certificate has written for a client.
func saveCertificate(t *testing.T, from, client, to string) {
	t.Helper()
	for _, name := range []string{client + ".pem", client + "-ca.pem"} {
		text, err := os.ReadFile(filepath.Join(from, name))
		testutil.Must(t, err)
		writeListing(t, filepath.Join(to, name), []string{"# This file protects only test data.", string(text)})
	}
}
