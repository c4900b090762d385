//go:build interop

package interop_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// leaderPoll is slow, to leave processor time to the other tests.
const leaderPoll = 400 * time.Millisecond

// embeddedLedger commits through every machine of an embeddedRig for as long as a test runs. Each client
// knows one machine only, so a second leader would find clients, and their commits would be missing in the end.
type embeddedLedger struct {
	*hosttest.Ledger
	rig *embeddedRig
	tls atomic.Pointer[tls.Config] // of new connections

	mu       sync.Mutex // guards machines
	machines []*machine
}

// newWatchedRig is like newEmbeddedRig, and starts a ledger.
func newWatchedRig(t *testing.T, names ...string) *embeddedRig {
	t.Helper()
	r := newEmbeddedRig(t, names...)
	r.clusterKeys = "lease 10s" // so that no watchdog kills a server on a busy machine
	r.ledger = &embeddedLedger{Ledger: hosttest.NewLedger(t), rig: r}
	for _, m := range r.hosts {
		r.ledger.watch(m)
	}
	t.Cleanup(background.Go(r.ctx, r.ledger.watchLeaders))
	return r
}

// watch starts the clients of a machine.
func (l *embeddedLedger) watch(m *machine) {
	address := m.ip + embeddedZEO
	open := func(ctx context.Context, database string) (storage.Storage, error) {
		return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{address}, Storage: database, TLS: l.tls.Load()})
	}
	for _, db := range embeddedDatabases() {
		m.clients = append(m.clients, l.Start(hosttest.ClientOptions{Name: m.name + "@" + m.ip, Database: db, Open: open, Reopen: true}))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.machines = append(l.machines, m)
}

// watchLeaders asks one machine after the other whether it leads with a valid lease. A term that is
// seen both before and after another one has overlapped with it.
func (l *embeddedLedger) watchLeaders(ctx context.Context) {
	var terms []string
	for backoff.Sleep(ctx, leaderPoll) == nil {
		l.mu.Lock()
		machines := slices.Clone(l.machines)
		l.mu.Unlock()
		for _, m := range machines {
			if m.probe("/readyz") != http.StatusOK { // a standby would forward the next request
				continue
			}
			st, err := m.status(ctx)
			if err != nil || !m.leads(st) {
				continue
			}
			term := fmt.Sprintf("%s in term %d since %s", m.name, st.Cluster.Term, st.Cluster.Led.Format(time.StampMilli))
			if i := slices.Index(terms, term); i < 0 {
				terms = append(terms, term)
			} else if i < len(terms)-1 {
				l.rig.t.Errorf("two leaders at once: %q", terms[i:])
				return
			}
		}
	}
}

// commit waits until the clients of each machine have begun and finished a commit to every database.
func (r *embeddedRig) commit(machines ...*machine) {
	r.t.Helper()
	since := time.Now()
	for _, m := range machines {
		for db := range embeddedDatabases() {
			r.await("commits through host "+m.name, func() error { return m.clients[db].CommittedSince(since) })
		}
	}
}

// inSync calls f at a moment when every backend has all acknowledged commits. A forced takeover after
// f then has nothing to discard, even if a slow backend was dropped just before.
func (r *embeddedRig) inSync(f func()) {
	r.t.Helper()
	r.settle()
	defer r.ledger.Pause()()
	r.await("a healthy cluster", func() error {
		_, err := r.healthy()
		return err
	})
	f()
}

// audit powers off the cluster, and checks that the files of every host hold each acknowledged commit.
// It then resets the ledger.
func (r *embeddedRig) audit() {
	r.t.Helper()
	r.inSync(func() { r.powerOff(r.hosts...) })
	for _, m := range r.replicas() {
		err := r.ledger.Audit(r.ctx, func(ctx context.Context, database string) (storage.Storage, error) {
			return openFile(ctx, m.path("disk", database+".fs"), "", false)
		})
		if err != nil {
			r.t.Errorf("host %s: %v", m.name, err)
		}
	}
	r.t.Logf("%d commits were acknowledged", len(r.ledger.Commits()))
	r.ledger.Forget()
}
