//go:build interop && linux

package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const otherUser = 65534

// requestAs sends a request on a socket that belongs to the user uid, and returns the response.
func requestAs(t *testing.T, uid int, address, request string) (status int, body string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatal("only root can act as another user")
	}
	dialer := net.Dialer{Control: func(_, _ string, c syscall.RawConn) (err error) {
		testutil.Must(t, c.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), uid, uid) }))
		return err
	}}
	method, path, _ := strings.Cut(request, " ")
	q, err := http.NewRequestWithContext(t.Context(), method, "http://"+address+path, strings.NewReader("{}"))
	testutil.Must(t, err)
	q.Header.Set("Content-Type", "application/json")
	q.Header.Set("Zeoraid-Caller", `{"operator":true}`) // it counts only between hosts
	answer, err := (&http.Transport{DialContext: dialer.DialContext, DisableKeepAlives: true}).RoundTrip(q)
	testutil.Must(t, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	testutil.Must(t, err)
	return answer.StatusCode, string(text)
}

// wantOtherUser checks that root can use every route at address, and that the other user gets status for the private ones.
func wantOtherUser(t *testing.T, address string, status int) {
	t.Helper()
	for request, want := range map[string]int{
		"POST /reload": status, "GET /clients": status, "GET /mirrors/1/transactions": status, "GET /?view=transactions": status,
		"GET /": http.StatusOK, "GET /status": http.StatusOK, "GET /metrics": http.StatusOK, "GET /healthz": http.StatusOK,
	} {
		if got, body := requestAs(t, otherUser, address, request); got != want {
			t.Errorf("%s by another user: status %d, want %d: %.200s", request, got, want, body)
		}
		if got, body := requestAs(t, 0, address, request); got != http.StatusOK {
			t.Errorf("%s by root: status %d: %.200s", request, got, body)
		}
	}
	_, page := requestAs(t, otherUser, address, "GET /")
	if isReadOnly := strings.Contains(page, "This page is read-only"); isReadOnly != (status != http.StatusOK) {
		t.Errorf("the other user's page is read-only: %v", isReadOnly)
	}
}

func TestAdminPortIsAsPrivateAsTheZEOSocket(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	conf, socket := dir+"/zeo.conf", dir+"/zeo.sock"
	writeText(t, conf, "<zeo>\naddress "+socket+"\n</zeo>\n<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n")
	s, _ := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	address := strings.TrimPrefix(s.admin, "http://")
	runExpecting(t, exitClean, "only root and the server's user can control the server", "check", "-config", conf)
	for _, c := range []struct {
		dir, socket os.FileMode
		status      int
	}{{0o700, 0o777, http.StatusForbidden}, {0o755, 0o775, http.StatusForbidden}, {0o755, 0o777, http.StatusOK}} {
		testutil.Must(t, os.Chmod(dir, c.dir))
		testutil.Must(t, os.Chmod(socket, c.socket))
		wantOtherUser(t, address, c.status)
	}
}

// While a cluster introduces client certificates, only some hosts require them.
func TestNoHostOpensThePrivateZEOPortOfAnother(t *testing.T) {
	t.Parallel()
	for i, private := range []string{"one", "two"} {
		s := newSite(t, 130+i)
		addKey(t, s.conf, "<host two>", "never-lead true")
		open := readText(t, s.conf)
		ssl := fmt.Sprintf("<ssl>\ncertificate %s/server.pem\nauthenticate %[1]s/ca.pem\n</ssl>", s.newAuthority())
		for _, name := range []string{"two", "one"} {
			s.conf = s.dir + "/" + name + ".conf"
			writeText(t, s.conf, open)
			if name == private {
				addKey(t, s.conf, "<zeo>", ssl)
			}
			s.start(name, nil)
		}
		standby := s.ports["two admin"]
		testutil.Eventually(t, time.Minute, 10*time.Millisecond, "a forwarded request", func() bool {
			status, _, _ := runCommand(t, "clients", "-admin", standby)
			return status == exitClean
		})
		for _, request := range []string{"POST /reload", "GET /clients", "GET /?view=transactions"} {
			if status, body := requestAs(t, otherUser, standby, request); status != http.StatusForbidden {
				t.Errorf("host %s is private, but %s has the status %d: %.200s", private, request, status, body)
			}
		}
	}
}
