package admin_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const auditToken = "the-token-of-this-server"

func newAuditRig(t *testing.T) (*rig, *testutil.Buffer) {
	log := new(testutil.Buffer)
	return newRig(t, func(c *admin.Config) {
		c.Token, c.ZEO, c.Logger = auditToken, fakeZEO{}, slog.New(slog.NewTextHandler(log, nil))
		c.Reload = func(context.Context, bool) ([]string, error) { return []string{"a change"}, nil }
	}), log
}

// postFrom sends a request that claims to come from elsewhere, and returns the reply.
func (r *rig) postFrom(address, path, body, token string) string {
	q := httptest.NewRequestWithContext(r.t.Context(), http.MethodPost, "http://localhost"+path, strings.NewReader(body))
	q.RemoteAddr = address
	for name, value := range map[string]string{
		"Content-Type": "application/json", "Authorization": "Bearer " + token, "X-Forwarded-For": "forged", "Forwarded": "for=forged",
		"Zeoraid-Passed-By": "forged", "Zeoraid-Caller": `{"from":"forged","user":"forged","certificate":"forged"}`,
	} {
		q.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	r.server.Handler().ServeHTTP(w, q)
	return w.Body.String()
}

func TestEveryOperationIsAudited(t *testing.T) {
	t.Parallel()
	cases := map[string]struct{ body, want string }{
		"recover":    {`{"backend":"b","wait":true}`, "backend=b wait=true outcome=succeeded"},
		"disable":    {`{"backend":"b","reason":"x\noutcome=y"}`, `backend=b reason="x\noutcome=y" outcome=succeeded`},
		"promote":    {`{"backend":"c"}`, "backend=c outcome=refused"},
		"demote":     {`{"backend":"b"}`, "backend=b outcome=started"},
		"pack":       {`{"days":7}`, "mirror=main days=7 pack_time="},
		"forget":     {`{"storage":"files"}`, "storage=files outcome=started"},
		"rewind":     {`{"through":"0300000000000000"}`, "through=0300000000000000 outcome=failed"},
		"verify":     {`{"repair":true}`, "repair=true outcome=succeeded"},
		"usage":      {`{"cancel":true}`, "cancel=true outcome=succeeded"},
		"path":       {`{"oid":"1"}`, "oid=1 outcome=started"},
		"disconnect": {`{"client":"abc"}`, "client=abc outcome=succeeded"},
		"reload":     {`{}`, `outcome=succeeded result="a change"`},
		"lead":       {`{"host":"two"}`, "host=two outcome=refused"},
		"force-lead": {`{}`, "outcome=refused"},
	}
	all, _ := newAuditRig(t)
	for _, route := range all.server.PostPaths() {
		action := strings.Replace(path.Base(route), "here", "force-lead", 1)
		c, known := cases[action]
		if !known {
			t.Errorf("%s has no case in this test", route)
		}
		r, log := newAuditRig(t)
		route = strings.Replace(route, "{mirror}", "main", 1)
		r.postFrom("192.0.2.1:1", route, c.body, "a-wrong-token")
		r.postFrom("192.0.2.2:2", route, c.body, auditToken)
		for _, want := range []string{
			`192.0.2.1:1 .*outcome=refused err="invalid admin token"`, "192.0.2.2:2 .*" + regexp.QuoteMeta(c.want), "192.0.2.2:2 .*outcome=(succeeded|failed|refused)",
		} {
			if !regexp.MustCompile("msg=audit action=" + action + " from=" + want).MatchString(log.String()) {
				t.Errorf("%s: the log lacks %s:\n%s", route, want, log)
			}
		}
		if regexp.MustCompile("forged|a-wrong-token|" + auditToken).MatchString(log.String()) {
			t.Errorf("%s: the log has a forged caller or a token:\n%s", route, log)
		}
	}
}

func TestRefusedTokensAreLoggedAtABoundedRate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, log := newAuditRig(t)
		want := func(text string, n int) {
			t.Helper()
			if got := strings.Count(log.String(), text); got != n {
				t.Errorf("%d lines have %q, want %d", got, text, n)
			}
		}
		for _, route := range []string{"/clients", "/?view=clients"} {
			r.ask("GET", route, "")
			r.ask("GET", route, "", "Authorization", "Bearer wrong")
		}
		want("action=read", 2)
		for port := range 200 {
			r.postFrom(fmt.Sprint("192.0.2.1:", port), "/reload", "{}", "wrong")
		}
		for host := range 200 {
			r.postFrom(fmt.Sprintf("198.51.100.%d:1", host), "/reload", "{}", "wrong")
		}
		r.postFrom("192.0.2.1:1000", "/reload", "{}", auditToken)
		want("from=192.0.2.1:", 10+3) // the accepted request has two audit entries and the next message
		want(`msg="admin operation requested"`, 1)
		want("outcome=refused", 100)
		time.Sleep(time.Minute)
		r.postFrom("192.0.2.1:1", "/reload", "{}", "wrong")
		want("omitted=190", 1)
		want("omitted=112", 1)
	})
}

// The Client does not verify the server of such a session, which must therefore learn nothing of use.
func TestProofOfTheTokenWorksOnlyInItsSession(t *testing.T) {
	t.Parallel()
	sent := make(chan string, 1)
	cert, _ := testutil.LoopbackCertificate(t)
	session := &tls.Config{Certificates: []tls.Certificate{cert}, InsecureSkipVerify: true, NextProtos: []string{"zeoraid-admin"}}
	other := httptest.NewUnstartedServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { sent <- r.Header.Get("Authorization") }))
	other.Listener = opaqueListener{tls.NewListener(other.Listener, session)}
	other.Start()
	defer other.Close()
	admin.Client{URL: other.URL, Token: auditToken}.Reload(t.Context(), false, nil)
	header := <-sent
	if header == "" || strings.Contains(header, auditToken) {
		t.Fatalf("the client has sent %q", header)
	}

	r, _ := newAuditRig(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go r.server.Serve(l)
	if end, err := (admin.Client{URL: l.Addr().String(), Token: auditToken}).Reload(t.Context(), false, nil); err != nil || end.Failure != nil {
		t.Fatalf("%+v, %v", end, err)
	}
	for _, scheme := range []string{"http://", "https://"} {
		q, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, scheme+l.Addr().String()+"/clients", nil)
		q.Header.Set("Authorization", header)
		transport := &http.Transport{DisableKeepAlives: true, DialTLSContext: (&tls.Dialer{Config: session}).DialContext}
		a, err := transport.RoundTrip(q)
		if err != nil {
			t.Fatal(err)
		}
		if a.Body.Close(); a.StatusCode != http.StatusUnauthorized {
			t.Errorf("%s: the proof of another session gets %s", scheme, a.Status)
		}
	}
}

// opaqueListener hides TLS from an HTTP server, which would refuse an unknown application protocol.
type opaqueListener struct{ net.Listener }

func (l opaqueListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return struct{ net.Conn }{conn}, err
}

// A connection that breaks does not show that the server is old.
func TestBrokenHandshakeDoesNotRevealTheToken(t *testing.T) {
	t.Parallel()
	var received testutil.Buffer
	p := testutil.NewProxy(t, func(context.Context) (net.Conn, error) {
		conn, _ := net.Pipe()
		return conn, nil
	}, func(_ context.Context, from, _ net.Conn, toServer bool) {
		packet := make([]byte, 4096)
		if n, _ := from.Read(packet); toServer {
			received.Write(packet[:n])
		}
	})
	_, err := admin.Client{URL: p.Address(), Token: auditToken}.Reload(t.Context(), false, nil)
	if p.Close(); err == nil || received.String() == "" || strings.Contains(received.String(), auditToken) {
		t.Errorf("%v; the server has received %q", err, &received)
	}
}

func TestOperationsKeepTheirReleasedLogMessages(t *testing.T) {
	t.Parallel()
	r, log := newAuditRig(t)
	r.postFrom("127.0.0.2:2", "/mirrors/main/disable", `{"backend":"b"}`, auditToken)
	r.postFrom("127.0.0.2:2", "/mirrors/main/rewind", `{"through":"0300000000000000"}`, auditToken)
	for _, want := range []string{
		`level=INFO msg="admin operation requested" op=disable mirror=main request="{\"backend\":\"b\"}" from=127.0.0.2:2`,
		`level=INFO msg="admin operation completed" op=disable mirror=main backend=b`,
		`level=WARN msg="admin operation failed" op=rewind mirror=main err=`,
	} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %s:\n%s", want, log)
		}
	}
}

func TestAuditLogAndReplyNameWhatAVerificationHasFound(t *testing.T) {
	t.Parallel()
	checksum, unreadable := string(raidstorage.FindingChecksum), string(raidstorage.FindingUnreadable)
	for want, finding := range map[string]admin.Finding{
		"the backends differ":      {Kind: string(raidstorage.FindingRecord), OID: 1},
		"transactions are damaged": {Kind: checksum},
		"blobs are damaged":        {Kind: checksum, OID: 1},
		"files cannot be read":     {Kind: unreadable, OID: 1},
	} {
		r, log := newAuditRig(t)
		r.server.SetVerifier(func(context.Context, *raidstorage.Mirror, admin.Request, func(admin.Verify)) (*admin.Report, error) {
			return &admin.Report{Verify: admin.Verify{Transactions: 5, Findings: 1}, Backends: []string{"a", "b"}, Listed: []admin.Finding{finding}}, nil
		})
		reply := r.postFrom("192.0.2.1:1", "/mirrors/main/verify", `{"keep_all":true}`, auditToken)
		for _, text := range []string{log.String(), reply} {
			if !strings.Contains(text, want+": 1 findings") || strings.Contains(text, "identical") {
				t.Errorf("want %q, got:\n%s", want, text)
			}
		}
		if !strings.Contains(reply, "-repair") {
			t.Errorf("the reply does not lead to the repair:\n%s", reply)
		}
	}
}
