//go:build interop

package interop_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// ledgerPace is slow, to leave processor time to the other tests.
const ledgerPace = 400 * time.Millisecond

// embeddedLedger commits through every machine of an embeddedRig for as long as a test runs, and
// records what was acknowledged. Each client knows one machine only, so a second leader would find
// clients, and their commits would be missing in the end.
type embeddedLedger struct {
	rig   *embeddedRig
	ctx   context.Context
	tasks sync.WaitGroup
	tls   atomic.Pointer[tls.Config] // of new connections
	hold  sync.RWMutex               // held for reading during a commit

	mu           sync.Mutex // guards the fields below
	machines     []*machine
	acknowledged map[ledgerEntry]bool
	failures     map[*machine]error // the last error of each client
}

type ledgerEntry struct {
	database string
	tid      storage.TID
	label    string // the transaction's description
}

// newWatchedRig is like newEmbeddedRig, and starts a ledger.
func newWatchedRig(t *testing.T, names ...string) *embeddedRig {
	t.Helper()
	r := newEmbeddedRig(t, names...)
	r.clusterKeys = "lease 10s" // so that no watchdog kills a server on a busy machine
	ctx, cancel := context.WithCancel(r.ctx)
	l := &embeddedLedger{rig: r, ctx: ctx, acknowledged: make(map[ledgerEntry]bool), failures: make(map[*machine]error)}
	t.Cleanup(func() {
		cancel()
		l.tasks.Wait()
	})
	for _, m := range r.hosts {
		l.watch(m)
	}
	l.tasks.Go(l.watchLeaders)
	r.ledger = l
	return r
}

// watch starts the client of a machine.
func (l *embeddedLedger) watch(m *machine) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.machines = append(l.machines, m)
	address := m.ip + embeddedZEO
	l.tasks.Go(func() {
		for backoff.Sleep(l.ctx, ledgerPace) == nil {
			err := l.session(m, address)
			l.mu.Lock()
			l.failures[m] = err
			l.mu.Unlock()
		}
	})
}

// session commits to the databases in turn, until that fails.
func (l *embeddedLedger) session(m *machine, address string) error {
	clients := make(map[string]*zeoclient.Storage)
	for _, db := range embeddedDatabases() {
		c, err := zeoclient.Open(l.ctx, zeoclient.Options{Addresses: []string{address}, Storage: db, TLS: l.tls.Load()})
		if err != nil {
			return err
		}
		defer c.Close()
		clients[db] = c
	}
	for backoff.Sleep(l.ctx, ledgerPace) == nil {
		for db, c := range clients {
			if err := l.commit(db, c); err != nil {
				return err
			}
		}
		m.commits.Add(1)
	}
	return nil
}

func (l *embeddedLedger) commit(db string, c *zeoclient.Storage) error {
	l.hold.RLock()
	defer l.hold.RUnlock()
	oids, err := c.NewOIDs(l.ctx, 1)
	if err != nil {
		return err
	}
	e := ledgerEntry{database: db, label: rand.Text()}
	e.tid, err = storage.Update(l.ctx, c, storage.Meta{Description: []byte(e.label)}, func(txn storage.Txn) error {
		return txn.Store(l.ctx, oids[0], 0, []byte(storagetest.Pickled(e.label)))
	})
	if err != nil {
		return err
	}
	l.mu.Lock()
	l.acknowledged[e] = true
	l.mu.Unlock()
	// A host that answers from a stale backend does not find the object.
	revision, err := c.LoadBefore(l.ctx, oids[0], storage.MaxTID)
	if _, missing := errors.AsType[*storage.NotFoundError](err); missing || err == nil && revision.Serial != e.tid {
		l.rig.t.Errorf("%s has acknowledged %+v, but loads serial %v: %v", c.Name(), e, revision.Serial, err)
	}
	return err
}

// watchLeaders asks one machine after the other whether it leads with a valid lease. A term that is
// seen both before and after another one has overlapped with it.
func (l *embeddedLedger) watchLeaders() {
	var terms []string
	for backoff.Sleep(l.ctx, ledgerPace) == nil {
		l.mu.Lock()
		machines := slices.Clone(l.machines)
		l.mu.Unlock()
		for _, m := range machines {
			if m.probe("/readyz") != http.StatusOK { // a standby would forward the next request
				continue
			}
			st, err := m.status(l.ctx)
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

// commit waits until the client of each machine has begun and finished a commit to every database.
func (r *embeddedRig) commit(machines ...*machine) {
	r.t.Helper()
	goals := make(map[*machine]int64)
	for _, m := range machines {
		goals[m] = m.commits.Load() + 2 // the next round may have begun already
	}
	for _, m := range machines {
		r.await("commits through host "+m.name, func() error {
			if m.commits.Load() >= goals[m] {
				return nil
			}
			r.ledger.mu.Lock()
			defer r.ledger.mu.Unlock()
			return errors.Join(errors.New("too few commits"), r.ledger.failures[m])
		})
	}
}

// inSync calls f at a moment when every backend has all acknowledged commits. A forced takeover after
// f then has nothing to discard, even if a slow backend was dropped just before.
func (r *embeddedRig) inSync(f func()) {
	r.t.Helper()
	r.settle()
	r.ledger.hold.Lock()
	defer r.ledger.hold.Unlock()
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
	l := r.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range r.replicas() {
		lost := maps.Clone(l.acknowledged)
		for _, db := range embeddedDatabases() {
			file, err := openFile(r.ctx, m.path("disk", db+".fs"), "", false)
			r.check(err)
			for txn, err := range file.Iterate(r.ctx, 0, storage.MaxTID) {
				r.check(err)
				delete(lost, ledgerEntry{db, txn.TID, string(txn.Description)})
			}
			r.check(file.Close())
		}
		if len(lost) > 0 {
			r.t.Errorf("host %s lacks %d of %d acknowledged commits: %.500s", m.name, len(lost), len(l.acknowledged), fmt.Sprint(lost))
		}
	}
	r.t.Logf("%d commits were acknowledged", len(l.acknowledged))
	clear(l.acknowledged)
}
