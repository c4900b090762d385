package config_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestParseAddress(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]config.Address{
		"8100":              {Port: 8100},
		" 8_100 ":           {Port: 8100},
		":8100":             {Port: 8100},
		"Localhost:8100":    {Host: "localhost", Port: 8100},
		"localhost: 8100":   {Host: "localhost", Port: 8100},
		"localhost":         {Host: "localhost"},
		"localhost:":        {Host: "localhost"},
		"0.0.0.0:0":         {Host: "0.0.0.0"},
		"[::1]:8100":        {Host: "::1", Port: 8100},
		"[FE80::1]":         {Host: "fe80::1"},
		"::1":               {Host: "::1"},
		"[]:1":              {Port: 1},
		"./zeo.sock":        {Path: "./zeo.sock"},
		"/var/zeo:1/Socket": {Path: "/var/zeo:1/Socket"},
	} {
		got, err := config.ParseAddress(text)
		if err != nil || got != want {
			t.Errorf("ParseAddress(%q) = %+v, %v, want %+v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "a b", "a:b", "a:65536", "65536", "-1", "a:-1", "a b:1"} {
		if got, err := config.ParseAddress(text); err == nil {
			t.Errorf("ParseAddress(%q) = %+v", text, got)
		}
	}
}

func TestAddressNetworkAndString(t *testing.T) {
	t.Parallel()
	for want, a := range map[string]config.Address{
		"tcp :8100":        {Port: 8100},
		"tcp [::1]:8100":   {Host: "::1", Port: 8100},
		"tcp localhost:1":  {Host: "localhost", Port: 1},
		"unix /run/socket": {Path: "/run/socket"},
	} {
		if got := a.Network() + " " + a.String(); got != want {
			t.Errorf("%+v is %q, want %q", a, got, want)
		}
	}
}

func TestTheDefaultIsAMirrorOfTwoFiles(t *testing.T) {
	t.Parallel()
	c, err := config.Default("/d", "", "", "")
	if err != nil {
		t.Fatal(err)
	}
	file := func(name string) config.Storage {
		return config.Storage{Name: name, Kind: &config.FileStorage{
			Path: "/d/" + name + "/Data.fs", BlobDir: "/d/" + name + "/blobs",
			PackGC: true, PackKeepOld: true, MakeDirs: true,
		}}
	}
	want := &config.Config{
		Server: config.Server{
			Addresses: []config.Address{{Host: "127.0.0.1", Port: 8100}}, InvalidationQueueSize: 100, ClientConflictResolution: true,
		},
		Storages: []config.Storage{{Name: "1", Kind: &config.Mirror{
			Members: []config.Storage{file("1"), file("2")}, StateDir: "/d/state", AutoRecover: true,
		}}},
		Admin: config.Admin{Address: &config.Address{Host: "127.0.0.1", Port: 8180}},
	}
	if d := diff(c, want); d != "" {
		t.Error(d)
	}
	if c, err = config.Default("", "/run/zeo", ":1", "main"); err != nil {
		t.Fatal(err)
	}
	mirror := c.Storages[0].Kind.(*config.Mirror)
	if c.Server.Addresses[0].Path != "/run/zeo" || c.Admin.Address.Port != 1 || c.Storages[0].Name != "main" ||
		mirror.StateDir != "zeoraid-data/state" {
		t.Errorf("Default: %+v", c)
	}
	for _, bad := range [][2]string{{"a:b", ""}, {"", "a:b"}} {
		if _, err := config.Default("", bad[0], bad[1], ""); err == nil {
			t.Errorf("Default with the addresses %q is no error", bad)
		}
	}
}

func TestValuesWithoutEffectAreWarnedOf(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, `<zeo>
address 8100
monitor-address 8101
</zeo>
<raidstorage 1>
  cluster-mode coop
  fail-mode close
  shared-blob-dir off
  blob-dir blobs
  read-only false
  <zeoclient a>
    server 1
    username u
    password p
    realm r
    client zeo
    var /tmp
    min-disconnect-poll 1
    drop-cache-rather-verify on
    server-sync on
    shared-blob-dir off
    blob-dir /tmp/x
    name n
  </zeoclient>
  <filestorage b>
    path Data.fs
    packer a.b
    create no
  </filestorage>
</raidstorage>
`, map[string]string{"ZEO_MSGPACK": "1"})
	var lines []int
	for _, w := range c.Warnings {
		lines = append(lines, w.Line)
	}
	want := []int{3, 6, 7, 8, 9, 13, 14, 15, 16, 17, 18, 19, 20, 22, 23, 27}
	if d := diff(lines, want); d != "" {
		t.Errorf("warnings of other lines: %s\n%v", d, configtest.Messages(c.Warnings))
	}
	if !c.Server.Msgpack {
		t.Error("ZEO_MSGPACK has no effect")
	}
	if m := c.Storages[0].Kind.(*config.Mirror); m.ReadPolicy != raidstorage.RoundRobin || !m.AutoRecover {
		t.Errorf("the mirror is %+v", m)
	}
}

func TestCatchUpCanBeTurnedOff(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, "<zeo>\naddress 8100\n</zeo>\n<raidstorage 1>\n<mappingstorage a/>\ncatch-up-ratio Off\n</raidstorage>\n", nil)
	if m := c.Storages[0].Kind.(*config.Mirror); m.CatchUp != (raidstorage.CatchUp{Off: true}) {
		t.Errorf("%+v", m.CatchUp)
	}
}

func loadFileStorage(t *testing.T, keys string) error {
	t.Helper()
	text := "<zeo>\naddress 127.0.0.1:1\n</zeo>\n<filestorage>\n" + keys + "\n</filestorage>\n"
	_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
	return err
}

// Relative paths need the working directory, so this test is not parallel.
func TestMistypedPathsDoNotStartAnEmptyDatabase(t *testing.T) {
	for path, advice := range map[string]string{
		"= Data.fs": `without "="`, "= /no/such/Data.fs": `without "="`, ": var/Data.fs": `without "="`,
		"var/New.fs\t# live": "comment", "var/New.fs ; live": "comment", "var/New.fs // live": "comment", "var/New.fs#live": "comment",
		"“Data.fs”": "quotation", "‘var/Data.fs’": "quotation", "`Data.fs`": "quotation", `var/"Data.fs"`: "quotation",
		"{{ data_fs }}": "template", "var/<%= name %>.fs": "template", "%(here)s/Data.fs": "template", "%DATA%": "template",
		"var/@NAME@.fs": "template", "$${buildout:directory}": "template", "$$HOME/Data.fs": "template",
		`var\Data.fs`: "backslash", "C:/Plone/Data.fs": "Unix path", "file:Data.fs": "URL", "~no-such-user/db": "home directory",
		"var/New.fs;": "comment", "var/New.fs,": "punctuation", "var/*.fs": "wildcards",
		"var/Data.fs\u200b": "U+200B", "var/Da\u00adta.fs": "U+00AD",
		"var/data.fs": "case-sensitive", "var/Data.fs (live)": "remove what follows",
	} {
		t.Run("", func(t *testing.T) {
			t.Chdir(filepath.Dir(configtest.Write(t, map[string]string{"var/Data.fs": ""})))
			for _, keys := range []string{"path " + path, "path Other.fs\nblob-dir " + path} {
				if err := loadFileStorage(t, keys); err == nil || !strings.Contains(err.Error(), advice) {
					t.Errorf("%q: %v", keys, err)
				}
			}
			name := strings.ReplaceAll(path, "$$", "$")
			if _, err := config.Default(name, "", "", ""); err == nil || !strings.Contains(err.Error(), advice) {
				t.Errorf("-data %q: %v", name, err)
			}
			// A database that exists under such a name keeps opening.
			if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(name, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := loadFileStorage(t, "path "+path); err != nil {
				t.Errorf("%q exists: %v", path, err)
			}
		})
	}
}

func TestUnusualPathsAreAccepted(t *testing.T) {
	t.Parallel()
	dir := filepath.Dir(configtest.Write(t, map[string]string{"{{ site }} #1/Data.fs": ""}))
	for _, name := range []string{"{{ site }} #1/New.fs", "{{ site }} #1/Data.fs.2", "my site (2).fs", "o'brien.fs", "données-日本.fs", "a=b.fs", "2026-03-31T14:30.fs", "C#.fs"} {
		if err := loadFileStorage(t, "path "+filepath.Join(dir, name)); err != nil {
			t.Errorf("%q: %v", name, err)
		}
	}
}

func TestDurationsTakeUnits(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"300": 5 * time.Minute, "5m": 5 * time.Minute, "5 min": 5 * time.Minute, "2 Hours": 2 * time.Hour,
		"1h30m": 90 * time.Minute, "1.5h": 90 * time.Minute, "1500ms": 1500 * time.Millisecond, "1d": 24 * time.Hour,
	} {
		cfg := configtest.Load(t, fmt.Sprintf("<zeo>\naddress 127.0.0.1:1\ntransaction-timeout %s\ninvalidation-age %[1]s\n</zeo>\n"+
			"<raidstorage>\nvote-timeout %[1]s\n<zeoclient a>\nserver 127.0.0.1:2\nwait-timeout %[1]s\n</zeoclient>\n</raidstorage>\n", text), nil)
		mirror := cfg.Storages[0].Kind.(*config.Mirror)
		got := [...]time.Duration{cfg.Server.TransactionTimeout, cfg.Server.InvalidationAge, mirror.Timeouts.Vote, mirror.Members[0].Kind.(*config.ZEOClient).WaitTimeout}
		if got != [...]time.Duration{want, want, want, want} {
			t.Errorf("%q: %v", text, got)
		}
	}
}

func TestCarriageReturnsEndLines(t *testing.T) {
	t.Parallel()
	const text = "# the site\r<zeo>\raddress 127.0.0.1:1\r</zeo>\r<mappingstorage/>\r"
	configtest.Load(t, text, nil)
	configtest.Load(t, text+"\n", nil) // an editor has added a final newline
	for text, want := range map[string]string{
		text + "colour red\r":                         `zeo.conf:6: unknown key "colour"`,
		"<zeo>\raddress 1\r</zeo>\n<mappingstorage/>": "carriage return",
	} {
		if _, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil)); err == nil ||
			!strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
