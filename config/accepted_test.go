package config_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/config"
)

// acceptedCases are what ZEO takes, whether or not its server can do anything with it, and
// what we make of it.
func acceptedCases() map[string]struct {
	server, more string // in <zeo>, and behind it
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

func TestWhatCanBeObeyedIsAccepted(t *testing.T) {
	t.Parallel()
	for name, c := range acceptedCases() {
		text := "<zeo>\naddress 1\n" + c.server + "\n</zeo>\n" + strings.ReplaceAll(c.more, "DIR", t.TempDir()) + "\n"
		cfg, err := config.Load(write(t, map[string]string{"zeo.conf": text}), env(nil))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if d := cmp.Diff(messages(cfg.Warnings), c.warnings); d != "" {
			t.Errorf("%s: %s", name, d)
		}
		open(t, cfg)
	}
}

// Editors of some systems begin a file so.
func TestAByteOrderMarkIsNoMistake(t *testing.T) {
	t.Parallel()
	files := map[string]string{"zeo.conf": "\ufeff<zeo>\r\naddress 1\r\n</zeo>\r\n%include more.conf\r\n", "more.conf": "\ufeff<mappingstorage/>\r\n"}
	cfg, err := config.Load(write(t, files), env(nil))
	if err != nil {
		t.Fatal(err)
	}
	open(t, cfg)
}

// What comes from the environment may be a password, and faults get into logs.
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
	_, err := config.Load(write(t, map[string]string{"zeo.conf": text}), env(map[string]string{"SECRET": "Hunter2", "NUMBER": "-424242"}))
	all, ok := errors.AsType[*config.Error](err)
	if !ok || len(all.Faults) < 11 {
		t.Fatalf("Load: %v", err)
	}
	for _, f := range all.Faults {
		if s := strings.ToLower(f.String()); strings.Contains(s, "hunter") || strings.Contains(s, "4242") {
			t.Errorf("it shows the environment: %s", f)
		}
	}
}
