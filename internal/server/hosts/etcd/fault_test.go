//go:build interop

package etcd_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

// lossyProxy returns the URL of a proxy that drops some responses after n has executed the request.
func lossyProxy(t *testing.T, n *node, lose func(path string) bool) string {
	t.Helper()
	to, err := url.Parse(n.url)
	if err != nil {
		t.Fatal(err)
	}
	proxy := httputil.NewSingleHostReverseProxy(to)
	proxy.ModifyResponse = func(r *http.Response) error {
		if lose(r.Request.URL.Path) {
			return errors.New("lost")
		}
		return nil
	}
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Read the body first: etcd starts to answer a watch before the request has ended, and the
		// rest of the body is then unreadable.
		text, err := io.ReadAll(r.Body)
		if err != nil {
			return // the client has disconnected
		}
		r.Body = io.NopCloser(bytes.NewReader(text))
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// workload uses every operation of a term and its membership store, and fails if one takes effect
// twice or not at all.
type workload struct {
	term  cluster.Term
	epoch uint64
	marks raidstorage.Marks
}

func (w *workload) step(t *testing.T) {
	t.Helper()
	r := w.term.Register("main")
	if _, err := w.term.Renew(t.Context()); err != nil {
		t.Fatalf("renew: %v", err)
	}
	next := raidstorage.Membership{Epoch: w.epoch + 1, Reason: "the same"}
	if err := r.CompareAndSet(t.Context(), next); err != nil {
		t.Fatalf("epoch %d: %v", next.Epoch, err)
	}
	w.epoch++
	if m, err := r.Load(t.Context()); m.Epoch != w.epoch || err != nil {
		t.Fatalf("epoch %d is stored (%v), want %d", m.Epoch, err, w.epoch)
	}
	from, err := r.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{OID: 10, TID: 10})
	if err != nil || from.OID < w.marks.OID || from.TID < w.marks.TID {
		t.Fatalf("reserved above %+v (%v), want at least %+v", from, err, w.marks)
	}
	w.marks = raidstorage.Marks{OID: from.OID + 10, TID: from.TID + 10}
	if err := r.(raidstorage.Noter).Note(t.Context(), raidstorage.Note{Epoch: w.epoch}); err != nil {
		t.Fatalf("note: %v", err)
	}
	if n, err := r.(raidstorage.Noter).Noted(t.Context()); n.Epoch != w.epoch || err != nil {
		t.Fatalf("epoch %d was noted (%v), want %d", n.Epoch, err, w.epoch)
	}
}

// A client whose response was lost retries, and learns that the request took effect.
func TestLostRepliesAreRetried(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	var asked, lost atomic.Int64
	through := lossyProxy(t, nodes[0], func(string) bool {
		if asked.Add(1)%2 == 0 {
			return false
		}
		lost.Add(1)
		return true
	})
	s := open(t, etcd.Options{Endpoints: []string{through}, Cluster: "main", Lease: 10 * time.Second})
	w := workload{term: take(t, s)}
	if w.term.Number() != 1 {
		t.Errorf("the first term is %d", w.term.Number())
	}
	for range 5 {
		w.step(t)
	}
	if err := w.term.Resign(t.Context()); err != nil {
		t.Error(err)
	}
	if next := take(t, s); next.Number() != 2 {
		t.Errorf("the second term is %d", next.Number())
	}
	if lost.Load() < 20 {
		t.Errorf("%d answers were lost only", lost.Load())
	}
}

// If all responses are lost, the outcome is unknown, and the retries are bounded.
func TestLossOfAllRepliesGivesAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	var lose atomic.Bool
	s := open(t, etcd.Options{Cluster: "main", Lease: 2 * time.Second,
		Endpoints: []string{lossyProxy(t, nodes[0], func(string) bool { return lose.Load() })}})
	term := take(t, s)
	lose.Store(true)
	err := term.Register("main").CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1})
	if _, known := errors.AsType[*raidstorage.EpochError](err); err == nil || known {
		t.Errorf("got %v, want an error that leaves it open", err)
	}
	lose.Store(false)
	if m, err := term.Register("main").Load(t.Context()); m.Epoch != 1 || err != nil {
		t.Errorf("epoch %d is stored (%v)", m.Epoch, err)
	}
}

// Any of three nodes may fail, including etcd's own leader. No call fails, and no other host can
// acquire the leader lock.
func TestOneNodeOfThreeIsKilled(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 3)
	o := etcd.Options{Endpoints: urls(nodes), Cluster: "main", Lease: 10 * time.Second}
	w := workload{term: take(t, open(t, o))}
	other := open(t, o)
	for _, lost := range nodes {
		w.step(t)
		lost.kill(t)
		for range 5 {
			w.step(t)
			_, err := other.Take(t.Context(), cluster.Host{Name: "two"}, cluster.AnyTerm)
			if taken, ok := errors.AsType[*cluster.TakenError](err); !ok || taken.Leader.Name != "one" {
				t.Errorf("got %v, want a *TakenError that names one", err)
			}
		}
		lost.start(t)
		ready(t, []*node{lost})
	}
}

// Stored state survives a restart of etcd, and terms only increase.
func TestStateSurvivesAnEtcdRestart(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	s := open(t, etcd.Options{Endpoints: urls(nodes), Cluster: "main", Lease: 2 * time.Second})
	w := workload{term: take(t, s)}
	for range 3 {
		w.step(t)
		nodes[0].kill(t)
		nodes[0].start(t)
		ready(t, nodes)
		w.step(t)
		before := w.term.Number()
		if err := w.term.Resign(t.Context()); err != nil {
			t.Fatal(err)
		}
		if w.term = take(t, s); w.term.Number() <= before {
			t.Errorf("term %d comes after term %d", w.term.Number(), before)
		}
	}
}

// A node that accepts requests but never responds costs a quarter of the lease, once.
func TestHungNodeDelaysOnlyOneCall(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	var asked atomic.Int64
	hangs := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		silent(r)
	}))
	t.Cleanup(hangs.Close)
	s := open(t, etcd.Options{Endpoints: []string{hangs.URL, nodes[0].url}, Cluster: "main", Lease: 8 * time.Second})
	from := time.Now()
	w := workload{term: take(t, s)}
	w.step(t)
	if took := time.Since(from); took < 2*time.Second || took > 8*time.Second || asked.Load() != 1 {
		t.Errorf("the calls took %v and tried the hung node %d times, want 2s to 8s and one attempt", took, asked.Load())
	}
}

// Without rule H21: A paused etcd expires the lease when it continues, and a standby deposes a
// healthy leader.
func TestPauseOfEtcdLeavesTheLockToTheLeader(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	o := etcd.Options{Endpoints: urls(nodes), Cluster: "main", Lease: 2 * time.Second}
	term, standby := take(t, open(t, o)), open(t, o)
	signal := func(s syscall.Signal) {
		if err := nodes[0].cmd.Process.Signal(s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	if err := standby.Wait(t.Context()); err == nil { // it fails after a lease period
		t.Fatal("the paused etcd has answered")
	}
	continued := time.Now()
	signal(syscall.SIGCONT)
	if err := standby.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(continued); took < time.Second {
		t.Errorf("the standby campaigns after %v, before the leader may have retried", took)
	}
	if _, err := term.Renew(t.Context()); err != nil {
		t.Errorf("the leader cannot reacquire the lock: %v", err)
	}
}

// Etcd invalidates authentication tokens when it restarts, when permissions change, and when authentication is disabled.
func TestUserLogsIn(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1, "--auto-tls", "--auth-token", "simple", "--bcrypt-cost", "4")
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	token := ""
	admin := func(path string, body map[string]any) {
		t.Helper()
		text, err := json.Marshal(body)
		if err != nil {
			t.Fatal(err)
		}
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, nodes[0].url+"/v3/auth/"+path, bytes.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		if token != "" { // etcd 3.4 rejects an empty token
			r.Header.Set("Authorization", token)
		}
		response, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		var got struct{ Token, Message string }
		if err := json.NewDecoder(response.Body).Decode(&got); err != nil || response.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s %s (%v)", path, response.Status, got.Message, err)
		}
		token = cmp.Or(got.Token, token)
	}
	type m = map[string]any
	admin("user/add", m{"name": "root", "password": "r"})
	admin("user/grant", m{"user": "root", "role": "root"})
	admin("user/add", m{"name": "me", "password": "secret"})
	admin("role/add", m{"name": "zeoraid"})
	admin("role/grant", m{"name": "zeoraid", "perm": m{"permType": "READWRITE", "key": []byte("/zeoraid/main/"), "range_end": []byte("/zeoraid/main0")}})
	admin("user/grant", m{"user": "me", "role": "zeoraid"})
	admin("enable", m{})

	o := etcd.Options{Endpoints: urls(nodes), Cluster: "main", User: "me", Password: "secret", Lease: 2 * time.Second,
		TLS: &tls.Config{InsecureSkipVerify: true}}
	s := open(t, o)
	w := workload{term: take(t, s)}
	w.step(t)
	admin("authenticate", m{"name": "root", "password": "r"})
	admin("user/add", m{"name": "another", "password": "a"}) // invalidates earlier tokens
	w.step(t)
	nodes[0].kill(t)
	nodes[0].start(t)
	long := o
	long.Lease = time.Minute
	if _, err := open(t, long).Leader(t.Context()); err != nil { // waits until etcd is up
		t.Fatal(err)
	}
	w.step(t)
	if err := s.Attend(t.Context(), cluster.Host{Name: "one"}); err != nil {
		t.Error(err)
	}
	if hosts, err := s.Hosts(t.Context()); len(hosts) != 1 || err != nil {
		t.Errorf("%v attend (%v)", hosts, err)
	}
	awaitWarning(t, s, "")       // the health check needs no more than the rights on the cluster's keys
	_, _ = x509.SystemCertPool() // on a busy machine, the first load takes longer than a request may
	for want, change := range map[string]func(*etcd.Options){
		"user name is empty":            func(o *etcd.Options) { o.User, o.Password = "", "" },
		"invalid user ID or password":   func(o *etcd.Options) { o.Password = "hidden" },
		"permission denied":             func(o *etcd.Options) { o.Cluster = "other" },
		"certificate signed by unknown": func(o *etcd.Options) { o.TLS = nil },
	} {
		wrong := o
		change(&wrong)
		_, err := open(t, wrong).Leader(t.Context())
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	token = "" // the restart has invalidated it
	admin("authenticate", m{"name": "root", "password": "r"})
	admin("disable", m{})
	w.step(t)
	awaitWarning(t, s, "")
}

func TestPrefetchedTermsSaveRequestsAndSeeEveryWrite(t *testing.T) {
	t.Parallel()
	var requests atomic.Int64
	through := lossyProxy(t, startNodes(t, 1)[0], func(string) bool { return requests.Add(1)%5 == 0 })
	s := open(t, etcd.Options{Endpoints: []string{through}, Cluster: "main", Lease: time.Hour})
	var w workload
	for range 5 {
		former := w.term
		w.term = take(t, s)
		w.term.(interface{ Prefetch(context.Context) }).Prefetch(t.Context())
		before := requests.Load()
		if m, err := w.term.Register("main").Load(t.Context()); err != nil || m.Epoch != w.epoch || requests.Load() != before {
			t.Fatalf("loaded epoch %d (%v) in %d requests, want %d in none", m.Epoch, err, requests.Load()-before, w.epoch)
		}
		if former != nil {
			if _, err := former.Register("main").Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{OID: 1}); err == nil {
				t.Fatal("a fenced term has reserved ids")
			}
		}
		w.step(t)
		w.step(t)
		if err := w.term.Resign(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
