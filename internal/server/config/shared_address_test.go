package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestSharedAddress(t *testing.T) {
	t.Parallel()
	type hosts [2]string
	apart := hosts{"address 192.0.2.101:8200", "address 192.0.2.102:8200"}
	together := hosts{"address 127.0.0.1:8201", "address 127.0.0.1:8202"}
	loopbacks := hosts{"address 127.0.0.11:8200", "address 127.0.0.12:8200"}
	advertise := func(h hosts, one, two string) hosts { return hosts{h[0] + "\nzeo " + one, h[1] + "\nzeo " + two} }
	for _, c := range []struct {
		name, address, key string
		hosts              hosts
		want               string
	}{
		{"wildcard", "0.0.0.0:8100", "", apart, ""},
		{"loopback on each machine", "localhost:8100", "", apart, ""},
		{"socket on each machine", "/run/zeo.sock", "", apart, ""},
		{"own address", "192.0.2.101:8100", "", apart, ""},
		{"own second address", "$(IP):8100", "", apart, ""},
		{"own advertised address", "192.0.2.9:8100", "", advertise(apart, "192.0.2.9:8100", "192.0.2.10:8100"), ""},
		{"own port", "127.0.0.1:$(PORT)", "", together, ""},
		{"own advertised port", "8100", "", advertise(together, "127.0.0.1:8100", "127.0.0.1:8101"), ""},
		{"own socket", "/run/$(HOST).sock", "", together, ""},
		{"any port", "127.0.0.1:0", "", together, ""},
		{"floating address", "192.0.2.9:8100", "", apart, "192.0.2.9:8100"},
		{"floating name", "zeo.example:8100", "", apart, "zeo.example:8100"},
		{"floating second address", "/run/zeo.sock\naddress 192.0.2.9:8100", "", apart, "192.0.2.9:8100"},
		{"advertised floating address", "8100", "", advertise(apart, "192.0.2.9:8100", "192.0.2.9:8100"), "192.0.2.9:8100"},
		{"one port", "127.0.0.1:8100", "", together, "127.0.0.1:8100"},
		{"one wildcard port", "0.0.0.0:8100", "", loopbacks, "0.0.0.0:8100"},
		{"one socket", "/run/zeo.sock", "", loopbacks, "/run/zeo.sock"},
		{"one variable socket", "/run/$(PORT).sock", "", together, "/run/8100.sock"},
		{"variable port after a socket", "/run/$(HOST).sock\naddress 127.0.0.1:$(PORT)", "", together, "127.0.0.1:8100"},
		{"second variable port", "127.0.0.1:$(PORT)\naddress 127.0.0.1:1$(PORT)", "", together, "127.0.0.1:18100"},
		{"own port on two addresses", "127.0.0.1:$(PORT)\naddress [::1]:$(PORT)", "", together, ""},
		{"own second address after a socket", "/run/zeo.sock\naddress $(IP):8100", "", apart, ""},
		{"the key decides", "192.0.2.9:8100", "standbys-serve true", apart, ""},
	} {
		file := filepath.Join(t.TempDir(), "zeo.conf")
		text := fmt.Sprintf("<zeo>\naddress %s\n</zeo>\n<cluster>\netcd http://127.0.0.1:1\n%s\n<host one>\n%s\n</host>\n<host two>\n%s\n</host>\n</cluster>\n"+
			"<raidstorage 1>\n<filestorage a>\nhost one\npath /srv/Data.fs\n</filestorage>\n<filestorage b>\nhost two\npath /srv/Data.fs\n</filestorage>\n</raidstorage>\n",
			c.address, c.key, c.hosts[0], c.hosts[1])
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := config.Load(file, configtest.Env(map[string]string{"HOST": "one", "IP": "192.0.2.9", "PORT": "8100"}))
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		} else if cfg.SharedAddress != c.want {
			t.Errorf("%s: the shared address is %q; want %q", c.name, cfg.SharedAddress, c.want)
		}
	}
}
