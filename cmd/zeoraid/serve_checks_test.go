package main

import (
	"context"
	"crypto/x509"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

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
