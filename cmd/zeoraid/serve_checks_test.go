package main

import (
	"context"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/daemon"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestStatusWarnsOfWhatARestartWouldLose(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	path := writeCheckedConfig(t, dir, "</raidstorage>", "</raidstorage>\n<filestorage plain>\npath DIR/plain.fs\n</filestorage>")
	s, _ := startServer(t, "serve", "-config", path)
	move := func(from, to string) {
		if err := os.Rename(filepath.Join(dir, from), filepath.Join(dir, to)); err != nil {
			t.Fatal(err)
		}
	}
	move("new/state", "away")
	writeText(t, filepath.Join(dir, "token"), "fedcba9876543210")
	awaitStatusText(t, s, exitRecovering, "lacks the membership record")
	awaitStatusText(t, s, exitRecovering, "token-file: the file has changed")
	for _, c := range []struct{ route, want string }{
		{"/", "lacks the membership record"}, {"/", "plain is not mirrored"}, {"/metrics", `kind="check-state"`},
	} {
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, s.admin+c.route, nil)
		request.Close = true
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(response.Body)
		response.Body.Close()
		if !strings.Contains(string(body), c.want) {
			t.Errorf("%s lacks %q: %v", c.route, c.want, err)
		}
	}
	move("away", "new/state")
	writeText(t, filepath.Join(dir, "token"), "0123456789abcdef")
	awaitStatusText(t, s, exitClean, "note: storage plain is not mirrored")
}

func TestStatusWarnsOfAMistypedPathUntilItIsApplied(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	s, _ := startServer(t, "serve", "-config", writeCheckedConfig(t, dir))
	writeCheckedConfig(t, dir, "b/Data.fs", "b/Date.fs", "b/blobs", "b/blods")
	awaitStatusText(t, s, exitRecovering, "the path of backend")
	awaitStatusText(t, s, exitRecovering, "the blob-dir of backend")
	runExpecting(t, exitClean, "applied", "reload", "-token-file", dir+"/token", "-admin", s.admin)
	awaitStatusText(t, s, exitClean, "optimal")
}

func TestStatusWarnsOfAReadOnlyStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 177)
	leader, standby := s.startBoth()
	standby.stop()
	s.start(standby.name, func(o *daemon.Options) { o.Config.Server.ReadOnly = true })
	s.awaitStatus(leader.name, "on host "+standby.name+", <zeo> has read-only")
}

func TestLeaderShowsTheFindingsOfAStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 174)
	leader, standby := s.startBoth()
	s.awaitStatus(leader.name, "standing by")
	if err := os.Remove(filepath.Join(s.stateDir(standby.name), "lock")); err != nil {
		t.Fatal(err)
	}
	if s.awaitStatus(leader.name, "warning: on host "+standby.name+", state-dir") == exitClean {
		t.Error("the status is healthy")
	}
}

func TestProxyLogsThatItsCertificateExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var f proxyFlags
		var log testutil.Buffer
		f.tls.Certificate = filepath.Join(t.TempDir(), "proxy.pem")
		testutil.NewCertificate(t, x509.Certificate{}, nil).Write(t, f.tls.Certificate, f.tls.Certificate)
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Minute)
		defer cancel()
		f.watchCertificates(ctx, slog.New(slog.NewTextHandler(&log, nil)))
		if strings.Count(log.String(), "renew it") != 1 {
			t.Errorf("want one warning:\n%s", &log)
		}
	})
}

func TestChecksReadABucketAgainOnlyAfterAChange(t *testing.T) {
	t.Parallel()
	var requests atomic.Int32
	var bucket fakeBucket
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if r.Header.Get("X-Amz-Decoded-Content-Length") != "" { // without TLS, uploads come in signed chunks
			r.Body = io.NopCloser(httputil.NewChunkedReader(r.Body))
		}
		bucket.ServeHTTP(w, r)
	}))
	defer endpoint.Close()
	dir, watch := t.TempDir(), readiness.NewWatch()
	configure := func(key string) string {
		return writeBackupConfig(t, dir, "<backup b>\nurl s3://bucket/site\nendpoint "+endpoint.URL+"\naccess-key-id "+key+"\nsecret-access-key x\n</backup>")
	}
	runExpecting(t, exitClean, "created archive", "backup", "init", "-config", configure("testkey"), "b")
	for i, c := range []struct {
		key      string
		reads    bool
		findings int
	}{{"testkey", true, 0}, {"testkey", false, 0}, {"wrongkey", true, 1}, {"testkey", true, 0}} {
		requests.Store(0)
		_, err := config.Check(configure(c.key), config.Options{Watch: watch})
		if n := requests.Load(); err != nil || n > 0 != c.reads || len(watch.Result.Findings) != c.findings {
			t.Errorf("round %d: %d requests, findings %v, %v", i, n, watch.Result.Findings, err)
		}
	}
}
