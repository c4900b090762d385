package main

import (
	"context"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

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
	var bucket testutil.Bucket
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
