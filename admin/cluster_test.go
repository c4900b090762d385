package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/memstorage"
)

// fakeHost is a fake cluster host that the test controls.
type fakeHost struct {
	mu       sync.Mutex // guards the fields below
	status   cluster.Status
	handOver func(next string) error
	forced   bool
	warning  string
}

func (m *fakeHost) Status() cluster.Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.status
}

func (m *fakeHost) setStatus(s cluster.Status) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.status = s
}

// Warning simulates cluster.Runner.Warning.
func (m *fakeHost) Warning() diagnosis.Report {
	m.mu.Lock()
	defer m.mu.Unlock()
	return diagnosis.Report{Text: m.warning}
}

func (m *fakeHost) warns(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.warning = text
}

func (m *fakeHost) HandOver(_ context.Context, next string) error { return m.handOver(next) }

func (m *fakeHost) Force() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.forced = true
}

func (m *fakeHost) wasForced() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.forced
}

// hosts holds the admin servers and fake cluster state of the hosts one and two, by name.
type hosts struct {
	t       *testing.T
	members map[string]*fakeHost
	servers map[string]*admin.Server
	at      map[string]string // listening addresses

	forwarding sync.WaitGroup
}

func newHosts(t *testing.T) *hosts {
	t.Helper()
	h := &hosts{t: t, members: map[string]*fakeHost{}, servers: map[string]*admin.Server{}, at: map[string]string{}}
	t.Cleanup(h.forwarding.Wait)
	for _, name := range []string{"one", "two"} {
		h.members[name] = &fakeHost{status: cluster.Status{Role: cluster.NoLeader, Reason: "nobody has taken over yet"}}
		server := h.server(name, nil)
		h.servers[name] = server
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		h.at[name] = l.Addr().String()
		var serving sync.WaitGroup
		serving.Go(func() { server.Serve(l) })
		t.Cleanup(func() {
			server.Shutdown(context.Background())
			serving.Wait()
		})
	}
	return h
}

func (h *hosts) server(name string, mirrors map[string]*raidstorage.Mirror) *admin.Server {
	h.t.Helper()
	dial := func(_ context.Context, leader cluster.Leader) (net.Conn, error) { return h.dialLeader(name, leader) }
	cfg := admin.Config{Mirrors: mirrors, Cluster: h.members[name], Host: name, Hosts: []string{"one", "two", "three"}}
	opening.Args(&cfg).DialLeader = dial
	s, err := admin.New(cfg)
	if err != nil {
		h.t.Fatal(err)
	}
	return s
}

// dialLeader stands for the cluster port of leader. If the leader has announced another admin address than its
// real one, whatever listens there answers.
func (h *hosts) dialLeader(from string, leader cluster.Leader) (net.Conn, error) {
	switch leader.Admin {
	case "":
		return nil, errors.ErrUnsupported
	case h.at[leader.Name]:
		near, far := net.Pipe()
		h.forwarding.Go(func() { h.servers[leader.Name].ServeForwarded(far, from) })
		return near, nil
	}
	conn, err := net.Dial("tcp", leader.Admin)
	if err != nil {
		return nil, err
	}
	return &challengingConn{Conn: conn}, nil
}

// challengingConn begins with the challenge that a plain HTTP server does not send.
type challengingConn struct {
	net.Conn
	challenged bool
}

func (c *challengingConn) Read(p []byte) (int, error) {
	if c.challenged {
		return c.Conn.Read(p)
	}
	c.challenged = true
	return len(p), nil
}

// The container's health check relies on the header.
func TestAStandbyIdentifiesItselfToAProbe(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", "")
	r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+h.at["two"]+"/readyz", nil)
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if host := answer.Header.Get("Zeoraid-Cluster-Host"); answer.StatusCode != http.StatusServiceUnavailable || host != "two" {
		t.Errorf("the standby answers %d as host %q", answer.StatusCode, host)
	}
}

// leads makes a host the leader, with a mirror of one backend, and the other host a standby. admin
// is the leader's admin address as the standby sees it.
func (h *hosts) leads(name, admin string) {
	h.t.Helper()
	store := memstorage.New("a")
	mirror, err := raidstorage.Open(h.t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: "a", Open: func(context.Context) (raidstorage.Storage, error) { return store.Another("a"), nil }}}})
	if err != nil {
		h.t.Fatal(err)
	}
	term := h.server(name, map[string]*raidstorage.Mirror{"main": mirror})
	h.servers[name].Lead(term)
	h.t.Cleanup(func() {
		h.servers[name].Lead(nil)
		if err := errors.Join(term.Shutdown(context.Background()), mirror.Close(), store.Close()); err != nil {
			h.t.Error(err)
		}
	})
	st := cluster.Status{Leader: cluster.Leader{Host: cluster.Host{Name: name, Admin: admin, Config: "c"}, Term: 7, Led: time.Now()}, LeaseLeft: time.Second}
	st.Hosts = []cluster.Host{{Name: "one", Config: "c", SortedConfig: "c"}, {Name: "two", Config: "other", SortedConfig: "other"}}
	for other, m := range h.members {
		if st.Role = cluster.StandsBy; other == name {
			st.Role = cluster.Leads
		}
		m.setStatus(st)
	}
}

func (h *hosts) client(name string) admin.Client {
	return admin.Client{URL: h.at[name], Patience: time.Minute}
}

func (h *hosts) get(name, path string) (status int, body string) {
	h.t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	q, err := http.NewRequestWithContext(h.t.Context(), http.MethodGet, "http://"+h.at[name]+path, nil)
	if err != nil {
		h.t.Fatal(err)
	}
	r, err := client.Do(q)
	if err != nil {
		h.t.Fatal(err)
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		h.t.Fatal(err)
	}
	return r.StatusCode, string(text)
}

func TestStandbyForwardsRequestsToTheLeader(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	for _, name := range []string{"one", "two"} {
		st, err := h.client(name).Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if len(st.Mirrors) != 1 || st.Cluster == nil || st.Cluster.Host != "one" || st.Cluster.Leader != "one" || st.Cluster.Term != 7 {
			t.Errorf("host %s reports the status %+v", name, st)
		}
		states := ""
		for _, v := range st.Cluster.Hosts {
			states += v.Name + " " + v.State + ", "
		}
		if want := "one leads, three not there, two other configuration, "; states != want {
			t.Errorf("the hosts: %s, want %s", states, want)
		}
		// The mirror itself refuses to disable its only backend.
		end, err := h.client(name).Do(t.Context(), "main", admin.OpDisable, admin.Request{Backend: "a"}, nil)
		if err != nil || end.Failure == nil || end.Failure.Kind != admin.KindUnavailable || end.Mirror != "main" {
			t.Errorf("host %s: %+v, %v", name, end, err)
		}
		if status, page := h.get(name, "/"); status != http.StatusOK || !strings.Contains(page, "Failover is not possible") || !strings.Contains(page, ">unreachable<") || !strings.Contains(page, ">leader<") || !strings.Contains(page, "host three is down and host two has a different configuration") {
			t.Errorf("the page at %s: %d\n%s", name, status, page)
		}
	}
}

// A load balancer must find the leader, and a supervisor must not restart the standbys.
func TestOnlyTheLeaderIsReady(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	check := func(name, path string, want int, text string) {
		t.Helper()
		if status, body := h.get(name, path); status != want || !strings.Contains(body, text) {
			t.Errorf("%s of %s: %d %s, want %d %s", path, name, status, body, want, text)
		}
	}
	check("one", "/readyz", http.StatusServiceUnavailable, "no leader: nobody has taken over yet")
	check("one", "/healthz", http.StatusOK, "ok")
	check("one", "/", http.StatusOK, "<h1>No leader</h1>")
	h.leads("one", h.at["one"])
	check("one", "/readyz", http.StatusOK, "ok")
	check("two", "/readyz", http.StatusServiceUnavailable, "this host is a standby; the leader is one")
	check("two", "/healthz", http.StatusOK, "ok")
	check("one", "/metrics", http.StatusOK, "\nzeoraid_leading 1\n")
	check("one", "/metrics", http.StatusOK, `zeoraid_mirror_write_quorum{mirror="main"} 1`)
	check("two", "/metrics", http.StatusOK, "\nzeoraid_leading 0\n")
	check("two", "/metrics", http.StatusOK, "\nzeoraid_term 7\n")
	check("one", "/metrics", http.StatusOK, "\nzeoraid_cluster_standbys 0\n") // host two has a different configuration
}

func TestStandbyNamesALeaderWithAnUnreachableAdminAPI(t *testing.T) {
	t.Parallel()
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed.Close()
	for address, want := range map[string]string{
		"":                     "host one leads, but its admin API is not reachable from other hosts",
		closed.Addr().String(): "host one leads, but its admin API is not responding: ",
	} {
		h := newHosts(t)
		h.leads("one", address)
		st, err := h.client("two").Status(t.Context())
		if err != nil || len(st.Mirrors) != 0 || !strings.HasPrefix(st.Cluster.Reason, want) {
			t.Errorf("%+v, %v, want %s", st, err, want)
		}
		end, err := h.client("two").Do(t.Context(), "main", admin.OpDisable, admin.Request{Backend: "a"}, nil)
		if err != nil || end.Failure == nil || !strings.HasPrefix(end.Failure.Text, want) || end.Failure.Hint == "" {
			t.Errorf("%+v, %v, want %s", end, err, want)
		}
		if _, page := h.get("two", "/"); !strings.Contains(page, "Mirror status is unavailable here: "+want) {
			t.Errorf("the page does not explain why the status is unavailable, want %s:\n%s", want, page)
		}
	}
}

func TestTokenIsNeverSentToTheAdminAddressOfTheLeader(t *testing.T) {
	t.Parallel()
	plain := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the admin address got a request with the authorization %q", r.Header.Get("Authorization"))
	}))
	defer plain.Close()
	leader := cluster.Leader{Host: cluster.Host{Name: "one", Admin: plain.Listener.Addr().String()}}
	const token = "0123456789abcdef"
	cfg := admin.Config{Cluster: &fakeHost{status: cluster.Status{Role: cluster.StandsBy, Leader: leader}}, Host: "two", Token: token}
	opening.Args(&cfg).DialLeader = func(context.Context, cluster.Leader) (net.Conn, error) { return nil, errors.ErrUnsupported }
	s, err := admin.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Shutdown(context.Background())
	standby := httptest.NewServer(s.Handler())
	defer standby.Close()
	end, err := admin.Client{URL: standby.URL, Token: token}.Do(t.Context(), "main", admin.OpPack, admin.Request{}, nil)
	if err != nil || end.Failure == nil || !strings.Contains(end.Failure.Text, "its admin API is not reachable") {
		t.Errorf("%+v, %v", end, err)
	}
}

func TestStatusNamesAHostThatIsTooOld(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", "")
	st := h.members["one"].Status()
	st.Hosts = []cluster.Host{st.Hosts[0], {Name: "two", Config: "c"}}
	h.members["one"].setStatus(st)
	got, err := h.client("one").Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	const want = "host two runs 0.7.0 or earlier; upgrade all hosts to 0.10.0 first, one release at a time"
	for _, v := range got.Cluster.Hosts {
		if (v.Fault == want) != (v.Name == "two") {
			t.Errorf("host %s has the fault %q", v.Name, v.Fault)
		}
	}
}

// Two hosts that each take the other for the leader do not forward a request forever.
func TestForwardedRequestIsNotForwardedAgain(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	for name, other := range map[string]string{"one": "two", "two": "one"} {
		h.members[name].setStatus(cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: other, Admin: h.at[other]}}})
	}
	end, err := h.client("one").Do(t.Context(), "main", admin.OpPack, admin.Request{}, nil)
	if err != nil || end.Failure == nil || end.Failure.Text != "host two is not the leader, but host one forwarded the request to it" {
		t.Errorf("%+v, %v", end, err)
	}
}

func TestLeadRequestCausesASwitchover(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	h.members["one"].handOver = func(next string) error {
		if next != "two" {
			return &raidstorage.InvalidError{Op: "hand over", Reason: "host " + next + " is not there"}
		}
		h.members["one"].setStatus(cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: "two"}}})
		return nil
	}
	if end, err := h.client("two").ForceLead(t.Context(), "two", nil); err != nil || end.Failure == nil || end.Failure.Text != "host one is the leader" {
		t.Errorf("%+v, %v", end, err)
	}
	if end, err := h.client("two").Lead(t.Context(), "four", nil); err != nil || end.Failure == nil || end.Failure.Kind != admin.KindInvalid {
		t.Errorf("%+v, %v", end, err)
	}
	if end, err := h.client("two").Lead(t.Context(), "two", nil); err != nil || end.Failure != nil || end.Text != "host two is now the leader" {
		t.Errorf("%+v, %v", end, err)
	}
}

func TestForcedLeadRequestMakesTheHostLeader(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	if end, err := h.client("one").ForceLead(t.Context(), "two", nil); err != nil || end.Failure == nil || !strings.HasPrefix(end.Failure.Text, "this is host one") {
		t.Errorf("%+v, %v", end, err)
	}
	end, err := h.client("one").ForceLead(t.Context(), "one", func(m admin.Message) {
		if m.Type == admin.TypeBegin {
			// The leader lock still names this host for a while after its term has ended.
			leader := cluster.Leader{Host: cluster.Host{Name: "one", Admin: h.at["one"]}}
			h.members["one"].setStatus(cluster.Status{Role: cluster.StandsBy, Leader: leader})
			if st, err := h.client("one").Status(t.Context()); err != nil || st.Cluster.Reason != "this host's term has ended, and no other host has taken over yet" {
				t.Errorf("%+v, %v", st, err)
			}
			h.members["one"].setStatus(cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}}})
		}
	})
	if err != nil || end.Failure != nil || !h.members["one"].wasForced() {
		t.Errorf("%+v, %v, forced: %v", end, err, h.members["one"].wasForced())
	}
}

// A replica may have to be scanned in full before clients are served.
func TestForcedLeadRequestWaitsForASlowTakeover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		me := &fakeHost{status: cluster.Status{Role: cluster.NoLeader, Reason: "nobody has taken over yet"}}
		s, err := admin.New(admin.Config{Cluster: me, Host: "one", Hosts: []string{"one"}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Shutdown(t.Context())
		leader := cluster.Leader{Host: cluster.Host{Name: "one"}}
		for after, role := range map[time.Duration]cluster.Role{10 * time.Second: cluster.TakingOver, 10 * time.Minute: cluster.Leads} {
			time.AfterFunc(after, func() { me.setStatus(cluster.Status{Role: role, Leader: leader}) })
		}
		w := newRecorder()
		q := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/lead/here", strings.NewReader("{}"))
		q.Header.Set("Content-Type", "application/json")
		s.Handler().ServeHTTP(w, q)
		if text := w.Body.String(); !strings.Contains(text, "this host is now the leader") {
			t.Errorf("the response does not confirm the takeover: %s", text)
		}
	})
}

// The host has already closed its mirrors, and no other host leads yet.
func TestHostReportsThatItIsSteppingDown(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.members["one"].setStatus(cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}}})
	end, err := h.client("one").Do(t.Context(), "main", admin.OpPack, admin.Request{}, nil)
	if err != nil || end.Failure == nil || end.Failure.Text == "" {
		t.Errorf("the command returned %+v, %v; want a failure with an explanation", end.Failure, err)
	}
	if st, err := h.client("one").Status(t.Context()); err != nil || st.Cluster.Reason == "" {
		t.Errorf("the status is %+v, %v", st.Cluster, err)
	}
}

// The metrics and the status page warn that etcd is filling up, because a full etcd prevents
// failover.
func TestPageAndMetricsWarnOfEtcdQuota(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	if _, metrics := h.get("one", "/metrics"); !strings.Contains(metrics, "\nzeoraid_etcd_warning 0\n") {
		t.Errorf("while all is well:\n%s", metrics)
	}
	h.members["one"].warns("etcd has used up more than half of its room")
	for path, want := range map[string]string{"/metrics": "\nzeoraid_etcd_warning 1\n", "/": "Etcd has used up more than half of its room."} {
		if _, text := h.get("one", path); !strings.Contains(text, want) {
			t.Errorf("%s lacks %q:\n%s", path, want, text)
		}
	}
}

// After a power failure, one host is up and etcd is not. A force request made now must not take
// effect if etcd returns before the hosts that have more data.
func TestForceRequestedDuringAnEtcdOutageNeverTakesEffect(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	out := cluster.Status{Role: cluster.NoLeader, Reason: "it is not known who leads: connection refused", Err: "attend: connection refused"}
	for _, previous := range []string{"", "two"} { // the previous leader
		out.Leader.Name = previous
		h.members["one"].setStatus(out)
		end, err := h.client("one").ForceLead(t.Context(), "", nil)
		if err != nil || end.Failure == nil || end.Failure.Text != "no leader: "+out.Reason || !strings.Contains(end.Failure.Hint, "requires etcd: restore it") {
			t.Errorf("%+v, %v", end, err)
		}
	}
	if h.members["one"].wasForced() {
		t.Error("the force request stays pending, and would take effect when etcd returns")
	}
}

func TestStandbyReportsTheServingLeaderWhileEtcdHasNoQuorum(t *testing.T) {
	t.Parallel()
	leads, noLeader := string(cluster.Leads), string(cluster.NoLeader)
	for name, test := range map[string]struct {
		leader   *admin.Cluster // nil if it is unreachable
		wantHost string
	}{
		"leader serves":           {&admin.Cluster{Host: "one", Role: leads, Error: "timeout", EtcdWarning: "no quorum"}, "one"},
		"only standby is cut off": {&admin.Cluster{Host: "one", Role: leads, EtcdWarning: "a member is down"}, "two"},
		"leader has stepped down": {&admin.Cluster{Host: "one", Role: noLeader, Error: "timeout", EtcdWarning: "no quorum"}, "two"},
		"leader is dead":          {nil, "two"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			standby := &fakeHost{warning: "no quorum", status: cluster.Status{Role: cluster.NoLeader, Reason: "leader unknown", Err: "timeout"}}
			standby.status.Leader.Name = "one"
			server, err := admin.New(admin.Config{Cluster: standby, Host: "two", Hosts: []string{"one", "two"},
				FetchStatus: func(context.Context, string) ([]byte, error) {
					if test.leader == nil {
						return nil, errors.New("connection refused")
					}
					return json.Marshal(admin.Status{Time: time.Now(), Mirrors: []admin.Mirror{}, Cluster: test.leader})
				}})
			if err != nil {
				t.Fatal(err)
			}
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			var serving sync.WaitGroup
			serving.Go(func() { server.Serve(l) })
			defer serving.Wait()
			defer server.Shutdown(context.Background())

			client := admin.Client{URL: l.Addr().String(), Patience: time.Minute}
			st, err := client.Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if st.Cluster.Host != test.wantHost || st.Cluster.EtcdWarning != "no quorum" {
				t.Errorf("status is %+v, want that of host %s with the warning", st.Cluster, test.wantHost)
			}
		})
	}
}

func TestCommandThroughAStandbyNamesTheLeaderThatDied(t *testing.T) {
	t.Parallel()
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/x-ndjson")
		io.WriteString(w, `{"type":"begin"}`+"\n"+`{"type":"prog`)
		http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}))
	defer leader.Close()
	h := newHosts(t)
	h.leads("one", leader.Listener.Addr().String())
	_, err := h.client("two").Do(t.Context(), "main", admin.OpVerify, admin.Request{}, nil)
	if u, ok := errors.AsType[*admin.UnreachableError](err); !ok || !strings.Contains(u.Error(), "the leader, host one") || strings.Contains(u.Hint, "serve is running") {
		t.Errorf("the error is %#v: %[1]v", err)
	}
}
