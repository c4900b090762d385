package config_test

import (
	"errors"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// diff compares two values, ignoring source positions.
func diff(got, want any) string {
	return cmp.Diff(got, want, cmpopts.IgnoreTypes(config.Pos{}), cmp.AllowUnexported(config.Backup{}, config.Cluster{}))
}

func TestConfigurationFromTheTalkLoadsUnchanged(t *testing.T) {
	t.Parallel()
	c, err := config.Load("testdata/talk.conf", configtest.Env(nil))
	if err != nil {
		t.Fatal(err)
	}
	client := func(name string, port int) config.Storage {
		return config.Storage{Name: name, Kind: &config.ZEOClient{
			Servers: []config.Address{{Host: "localhost", Port: port}}, Storage: "1",
			Wait: true, WaitTimeout: 30e9, CacheBytes: 20 << 20,
		}}
	}
	want := &config.Config{
		Path: "testdata/talk.conf",
		Server: config.Server{
			Addresses: []config.Address{{Host: "127.0.0.1", Port: 8000}}, InvalidationQueueSize: 100, ClientConflictResolution: true,
		},
		Storages: []config.Storage{{Name: "main", Kind: &config.Mirror{
			Members:  []config.Storage{client("1", 8100), client("2", 8101)},
			StateDir: "testdata/main-state", AutoRecover: true,
		}}},
	}
	if d := diff(c, want); d != "" {
		t.Error(d)
	}
	if pos := c.Storages[0].Pos; pos != (config.Pos{File: "testdata/talk.conf", Line: 5}) {
		t.Errorf("the mirror is at %v", pos)
	}
}

func TestTheFileOfPlonesRecipeLoads(t *testing.T) {
	t.Parallel()
	root := configtest.MakeDirs(t, "var/filestorage", "var/log")
	c, err := config.Load("testdata/recipe.conf", configtest.Env(map[string]string{"BUILDOUT": root}))
	if err != nil {
		t.Fatal(err)
	}
	want := &config.Config{
		Path: "testdata/recipe.conf",
		Server: config.Server{
			Addresses: []config.Address{{Port: 8100}}, InvalidationQueueSize: 200, ClientConflictResolution: true,
			PIDFile: root + "/var/zeoserver.pid",
		},
		Storages: []config.Storage{{Name: "1", Kind: &config.FileStorage{
			Path: root + "/var/filestorage/Data.fs", BlobDir: root + "/var/blobstorage",
		}}},
		Log: config.Log{Files: []config.LogFile{{
			Path: root + "/var/log/zeoserver.log", Level: -8, MaxBytes: 5 << 20, OldFiles: 3,
		}}},
		Runner:   config.Runner{User: "zope"},
		Warnings: c.Warnings,
	}
	if d := diff(c, want); d != "" {
		t.Error(d)
	}
	if d := cmp.Diff(configtest.Messages(c.Warnings), []string{
		"recipe.conf:23: format has no effect: only text and json are supported",
		"recipe.conf:29: <runner> has no effect except for user and umask: a service manager starts the server",
	}); d != "" {
		t.Error(d)
	}
}

func TestTheContainersFileLoadsWithItsEnvironment(t *testing.T) {
	t.Parallel()
	root := configtest.MakeDirs(t, "app/var", "data/filestorage", "data/log")
	vars := map[string]string{
		"ROOT": root, "ZEO_PORT": "8100", "ZEO_READ_ONLY": "false",
		"ZEO_INVALIDATION_QUEUE_SIZE": "100", "ZEO_PACK_KEEP_OLD": "true",
	}
	c, err := config.Load("testdata/container.conf", configtest.Env(vars))
	if err != nil {
		t.Fatal(err)
	}
	want := config.Server{
		Addresses: []config.Address{{Host: "0.0.0.0", Port: 8100}}, InvalidationQueueSize: 100, ClientConflictResolution: true,
		PIDFile: root + "/app/var/zeo.pid",
	}
	if d := diff(c.Server, want); d != "" {
		t.Error(d)
	}
	storages := []config.Storage{{Name: "1", Kind: &config.FileStorage{
		Path: root + "/data/filestorage/Data.fs", BlobDir: root + "/data/blobstorage",
		PackGC: true, PackKeepOld: true,
	}}}
	if d := diff(c.Storages, storages); d != "" {
		t.Error(d)
	}

	changed := maps.Clone(vars)
	changed["ZEO_PORT"], changed["ZEO_READ_ONLY"], changed["ZEO_PACK_KEEP_OLD"] = "9100", "true", "off"
	if c, err = config.Load("testdata/container.conf", configtest.Env(changed)); err != nil {
		t.Fatal(err)
	}
	file := c.Storages[0].Kind.(*config.FileStorage)
	if c.Server.Addresses[0].Port != 9100 || !c.Server.ReadOnly || file.PackKeepOld {
		t.Errorf("the environment was not heeded: %+v %+v", c.Server, file)
	}
	delete(changed, "ZEO_PORT")
	_, err = config.Load("testdata/container.conf", configtest.Env(changed))
	if err == nil || !strings.Contains(err.Error(), "container.conf:5: address: $(ZEO_PORT): the environment variable is not set") {
		t.Errorf("without ZEO_PORT: %v", err)
	}
}

func TestEverySettingIsRead(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, `
# a comment
%define Base /nowhere
%define Port 91
<ZEO>
  Address $(HOST):81$port
  address /run/zeo.sock
  read-only YES
  invalidation-queue-size 1_000
  invalidation-age 1.5
  transaction-timeout 20
  client-conflict-resolution off
  msgpack true
  max-message-size 2GB
  max-connections 50
  client-memory 3GB
  read-only-pack off
  read-ahead off
  allow-python2-data on
  early-votes on
</Zeo>
<raidstorage Main>
  write-quorum 2
  start-quorum 1
  read-policy Primary-First
  auto-recover off
  spare-after 2h
  catch-up-ratio 1.5
  catch-up-max-delay 5s
  scrub-interval 7d
  scrub-rate 2MB
  scrub-repair on
  state-dir $base/state
  temp-dir $base/tmp
  timeout 10
  vote-timeout 2m
  read-timeout 1h
  pack-timeout 2d
  pack-compare-rate 3MB
  <mappingstorage a/>
  <mappingstorage b>
    role Full
  </mappingstorage>
  <clientstorage C>
    server [::1]:8100
    server 8101
    server /tmp/zeo
    storage main
    cache-size 1 MB
    wait off
    wait-timeout 7
    client-label $$here ${BASE}
    role async
    bandwidth 2MB
  </clientstorage>
</raidstorage>
<mappingstorage>
</mappingstorage>
<eventlog>
  level warn
  <logfile>
    path STDOUT
    format json
    level error
  </logfile>
</eventlog>
<admin>
  address 8180
</admin>
`, map[string]string{"HOST": "Example.ORG"})
	want := &config.Config{
		Path: c.Path,
		Server: config.Server{
			Addresses: []config.Address{{Host: "example.org", Port: 8191}, {Path: "/run/zeo.sock"}},
			ReadOnly:  true, InvalidationQueueSize: 1000, InvalidationAge: 1500e6,
			TransactionTimeout: 20e9, Msgpack: true,
			MaxMessageBytes: 2 << 30, MaxConnections: 50, ClientMemoryBytes: 3 << 30,
			RefuseReadOnlyPack: true, DisableReadAhead: true, AllowPython2Data: true, EarlyVotes: true,
		},
		Storages: []config.Storage{
			{Name: "main", Kind: &config.Mirror{
				WriteQuorum: 2, StartQuorum: 1, ReadPolicy: 2, StateDir: "/nowhere/state", TempDir: "/nowhere/tmp", SpareAfter: 7200e9,
				CatchUp:  raidstorage.CatchUp{Ratio: 1.5, MaxDelay: 5e9},
				Scrub:    raidstorage.Scrub{Interval: 7 * 24 * time.Hour, BytesPerSecond: 2 << 20, Repair: true},
				Timeouts: raidstorage.Timeouts{Open: 10e9, Vote: 120e9, Finish: 10e9, Read: 3600e9, Pack: 48 * 3600e9},

				CompareBytesPerSecond: 3 << 20,
				Members: []config.Storage{
					{Name: "a", Kind: &config.MemStorage{}},
					{Name: "b", Kind: &config.MemStorage{}},
					{Name: "c", Kind: &config.ZEOClient{
						Servers: []config.Address{
							{Host: "::1", Port: 8100}, {Host: "127.0.0.1", Port: 8101}, {Path: "/tmp/zeo"},
						},
						Storage: "main", CacheBytes: 1 << 20, WaitTimeout: 7e9, Label: "$here /nowhere",
					}, Role: raidstorage.RoleAsync, Bandwidth: 2 << 20},
				},
			}},
			{Name: "1", Kind: &config.MemStorage{}},
		},
		Log:   config.Log{Level: 4, Files: []config.LogFile{{Path: "STDOUT", Level: 8, JSON: true}}},
		Admin: config.Admin{Address: &config.Address{Host: "127.0.0.1", Port: 8180}},
	}
	if d := diff(c, want); d != "" {
		t.Error(d)
	}
}

// acceptedCases returns configurations that ZEO accepts, even if its server cannot use them, with
// our warnings.
func acceptedCases() map[string]struct {
	server, more string // text inside <zeo>, and after it
	warnings     []string
} {
	return map[string]struct {
		server, more string
		warnings     []string
	}{
		"no queue": {"invalidation-queue-size 0", "<mappingstorage/>",
			[]string{"zeo.conf:3: invalidation-queue-size has no effect: 0 would disable the queue, which clients need; the default is used"}},
		"no timeout": {"transaction-timeout 0", "<mappingstorage/>",
			[]string{"zeo.conf:3: transaction-timeout has no effect: 0 would abort every commit; no timeout is used"}},
		"no port": {"address localhost", "<mappingstorage/>",
			[]string{`zeo.conf:3: address: "localhost" has no port, so the port changes at each start; write it as HOST:PORT`}},
		"any port": {"address localhost:0", "<mappingstorage/>", nil},
		"any age":  {"invalidation-age inf", "<mappingstorage/>", nil},
		"no age":   {"invalidation-age -1", "<mappingstorage/>", nil},
		"blobs in memory": {"", "<blobstorage>\nblob-dir b\n<mappingstorage/>\n</blobstorage>",
			[]string{"zeo.conf:5: <blobstorage> has no effect: the storage in it keeps blobs in memory, too"}},
		"demo of nothing":  {"", "<demostorage>\nname x\n</demostorage>", []string{"zeo.conf:6: name has no effect: the section's name is used"}},
		"compressed":       {"", "%import zc.zlibstorage\n<serverzlibstorage>\ncompress true\n<filestorage>\npath DIR/Data.fs\n</filestorage>\n</serverzlibstorage>", []string{"zeo.conf:7: compress has no effect: compression is done by the clients"}},
		"demo with a file": {"", "<demostorage>\n<mappingstorage/>\n<filestorage changes>\npath DIR/Data.fs\n</filestorage>\n</demostorage>", nil},
		"logger of runner": {"", "<mappingstorage/>\n<runner>\nprogram x\n<logger>\nname a.b\n</logger>\n</runner>", []string{
			"zeo.conf:6: <runner> has no effect except for user and umask: a service manager starts the server",
			"zeo.conf:9: name has no effect: there is only one log",
		}},
	}
}

func TestSupportedSettingsAreAccepted(t *testing.T) {
	t.Parallel()
	for name, c := range acceptedCases() {
		text := "<zeo>\naddress 1\n" + c.server + "\n</zeo>\n" + strings.ReplaceAll(c.more, "DIR", t.TempDir()) + "\n"
		cfg, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if d := cmp.Diff(configtest.Messages(cfg.Warnings), c.warnings); d != "" {
			t.Errorf("%s: %s", name, d)
		}
		configtest.Open(t, cfg)
	}
}

// Some editors start a file with a byte order mark.
func TestByteOrderMarkIsAccepted(t *testing.T) {
	t.Parallel()
	files := map[string]string{"zeo.conf": "\ufeff<zeo>\r\naddress 1\r\n</zeo>\r\n%include more.conf\r\n", "more.conf": "\ufeff<mappingstorage/>\r\n"}
	cfg, err := config.Load(configtest.Write(t, files), configtest.Env(nil))
	if err != nil {
		t.Fatal(err)
	}
	configtest.Open(t, cfg)
}

// A value from the environment may be a password, and errors end up in logs.
func TestFaultsDoNotShowTheEnvironment(t *testing.T) {
	t.Parallel()
	text := `%define pass x$(SECRET)
%define pass other
<zeo>
  address db:$(SECRET)
  invalidation-queue-size $(SECRET)
  invalidation-age $pass
  transaction-timeout $(NUMBER)
  max-connections $(NUMBER)
  read-only $(SECRET)
  pid-filename /none/$(SECRET)/zeo.pid
  <ssl>
    certificate $(SECRET)
    authenticate $(SECRET)
  </ssl>
</zeo>
%include $(SECRET)
<zeoclient 1>
  server $(SECRET)
</zeoclient>
<eventlog>
  level $(SECRET)
</eventlog>
`
	path := configtest.Write(t, map[string]string{"zeo.conf": text}) // its directory has random digits
	_, err := config.Load(path, configtest.Env(map[string]string{"SECRET": "Hunter2", "NUMBER": "-424242"}))
	all, ok := errors.AsType[*config.Error](err)
	if !ok || len(all.Faults) < 11 {
		t.Fatalf("Load: %v", err)
	}
	for _, f := range all.Faults {
		if s := strings.ToLower(strings.ReplaceAll(f.String(), filepath.Dir(path), "")); strings.Contains(s, "hunter") || strings.Contains(s, "4242") {
			t.Errorf("the error reveals the value of an environment variable: %s", f)
		}
	}
}
