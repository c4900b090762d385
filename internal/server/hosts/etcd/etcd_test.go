//go:build interop

package etcd_test

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule H2: A fenced leader reads its successor's record, and adds a backend that lacks the
// next acknowledged commit.
func TestLeaderLockConforms(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	clustertest.Run(t, clustertest.Fixture{Open: func(t testing.TB, n int) []cluster.Election {
		elections := make([]cluster.Election, n)
		for i := range elections {
			elections[i] = open(t, etcd.Options{Endpoints: urls(nodes), Cluster: t.Name(), Lease: 2 * time.Second})
		}
		return elections
	}})
}

func TestMembershipStoreConforms(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	storagetest.RunRegister(t, func(t testing.TB) raidstorage.Register {
		return take(t, open(t, etcd.Options{Endpoints: urls(nodes), Cluster: t.Name()})).Register("main")
	})
}

func take(t testing.TB, s *etcd.Election) cluster.Term {
	t.Helper()
	term, err := s.Take(t.Context(), cluster.Host{Name: "one"}, cluster.AnyTerm)
	if err != nil {
		t.Fatal(err)
	}
	return term
}

// A watch notifies a waiter immediately. If watches do not work, the waiter polls.
func TestWait(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	for name, test := range map[string]struct {
		lease  time.Duration
		cut    bool // watches do not work
		within time.Duration
	}{
		"a watch reports the change": {lease: time.Hour, within: time.Minute},
		"polls if watches fail":      {lease: 6 * time.Second, cut: true, within: 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			watched := make(chan struct{}, 100)
			through := lossyProxy(t, nodes[0], func(path string) bool {
				if path == "/v3/watch" {
					watched <- struct{}{}
				}
				return test.cut && path == "/v3/watch"
			})
			term := take(t, open(t, etcd.Options{Endpoints: urls(nodes), Cluster: t.Name(), Lease: time.Hour}))
			waits := open(t, etcd.Options{Endpoints: []string{through}, Cluster: t.Name(), Lease: test.lease})
			waited := make(chan error, 1)
			go func() { waited <- waits.Wait(t.Context()) }()
			<-watched
			from := time.Now()
			if err := term.Resign(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := <-waited; err != nil || time.Since(from) > test.within {
				t.Errorf("waited %v (%v)", time.Since(from), err)
			}
		})
	}
}

// A mirror continues with its predecessor's record in etcd, and the predecessor's late updates are
// refused.
func TestMirror(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 1)
	s := open(t, etcd.Options{Endpoints: urls(nodes), Cluster: "main"})
	disks := map[string]*memstorage.Storage{"a": memstorage.New("a"), "b": memstorage.New("b")}
	start := func(term cluster.Term) *raidstorage.Mirror {
		t.Helper()
		cfg := raidstorage.Config{Membership: term.Register("main")}
		for _, name := range []string{"a", "b"} {
			cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
				return disks[name].Another(name), nil
			}})
		}
		m, err := raidstorage.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		return m
	}
	first := take(t, s)
	m := start(first)
	tid := storagetest.Commit(t, m, map[raidstorage.OID]string{1: "one"})
	epoch := m.Status().Membership.Epoch
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	if err := first.Resign(t.Context()); err != nil {
		t.Fatal(err)
	}
	m = start(take(t, s))
	if st := m.Status(); st.Membership.Epoch <= epoch || len(st.Membership.InSync) != 2 {
		t.Errorf("the record was of epoch %d, and is %+v", epoch, st.Membership)
	}
	if last, err := m.LastTID(t.Context()); last != tid || err != nil {
		t.Errorf("the last transaction is %v (%v), want %v", last, err, tid)
	}
	err := first.Register("main").CompareAndSet(t.Context(), raidstorage.Membership{Epoch: m.Status().Membership.Epoch + 1})
	if _, ok := errors.AsType[*raidstorage.DeposedError](err); !ok {
		t.Errorf("a late change: got %v, want a *DeposedError", err)
	}
}

// A leader's writes fill an etcd without automatic compaction, and then no host can take over.
func TestFullEtcdIsReported(t *testing.T) {
	t.Parallel()
	s := open(t, etcd.Options{Endpoints: urls(startNodes(t, 1, "--quota-backend-bytes", "3000000")), Cluster: "main"})
	if report, err := s.Warning(t.Context()); report.Text != "" || err != nil {
		t.Errorf("an empty etcd: %q, %v", report.Text, err)
	}
	book := take(t, s).Register("main").(raidstorage.Notebook)
	note := json.RawMessage(`"` + strings.Repeat("x", 50000) + `"`)
	n := 0
	for ; n < 100; n++ {
		if err := book.WriteNote(t.Context(), "long", note); err != nil {
			break
		}
	}
	if report, err := s.Warning(t.Context()); !strings.Contains(report.Text, "rejects writes, so failover is not possible") || err != nil {
		t.Errorf("after %d notes: %q, %v", n, report.Text, err)
	}
}
