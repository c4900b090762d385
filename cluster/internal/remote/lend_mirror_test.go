package remote_test

import (
	"context"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cluster/clustertest"
	"github.com/zeoraid/raidstorage/cluster/internal/remote"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// pair is two hosts with a file each, which they lend each other.
type pair struct {
	*testing.T
	seat    *clustertest.Seat
	dirs    []string
	lenders map[string]*remote.Exporter // by the host's name
	links   map[string]*keeper          // their connections

	mu    sync.Mutex        // guards ports
	ports map[string]string // their addresses; "": the host is down
}

func newPair(t *testing.T) *pair {
	t.Helper()
	p := &pair{T: t, seat: clustertest.New(10 * time.Millisecond), lenders: map[string]*remote.Exporter{}, ports: map[string]string{}, links: map[string]*keeper{}}
	for _, host := range []string{"one", "two"} {
		dir := t.TempDir()
		p.dirs = append(p.dirs, dir)
		p.starts(host, dir)
	}
	return p
}

// starts has a host lend the file in dir.
func (p *pair) starts(host, dir string) {
	p.Helper()
	p.lenders[host] = lender(p, inFile(dir, filestorage.Options{SyncEarly: true, BlobDir: filepath.Join(dir, "blobs")}))
	p.links[host] = &keeper{}
	address := port(p, p.links[host].wrap, map[string]*remote.Exporter{"main/" + host: p.lenders[host]})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ports[host] = address
}

// dies ends a host, which is not reached any more until it starts again.
func (p *pair) dies(host string) {
	p.Helper()
	p.mu.Lock()
	p.ports[host] = ""
	p.mu.Unlock()
	if err := p.lenders[host].Close(); err != nil {
		p.Error(err)
	}
}

// address returns where a host lends its file.
func (p *pair) address(host string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ports[host]
}

// leads has a host take the seat, which nobody keeps, and open the mirror. around may change what it gets of members.
func (p *pair) leads(host string, around func(raidstorage.Storage) raidstorage.Storage) *raidstorage.Mirror {
	p.Helper()
	if err := p.seat.Wait(p.Context()); err != nil {
		p.Fatal(err)
	}
	term, err := p.seat.Take(p.Context(), cluster.Host{Name: host}, cluster.AnyTerm)
	if err != nil {
		p.Fatal(err)
	}
	cfg := raidstorage.Config{Membership: term.Register("main"), TempDir: p.TempDir(), RetryMin: 10 * time.Millisecond, RetryMax: 100 * time.Millisecond}
	for _, name := range []string{"one", "two"} {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := p.member(ctx, term, host, name)
			if err == nil && around != nil {
				s = around(s)
			}
			return s, err
		}})
	}
	m, err := raidstorage.Open(p.Context(), cfg)
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { _ = m.Close() }) // a deposed one has reasons to complain
	return m
}

// member opens a member for a leader: its own natively, the other by its port.
func (p *pair) member(ctx context.Context, term cluster.Term, host, name string) (raidstorage.Storage, error) {
	if name != host {
		address := p.address(name)
		if address == "" {
			return nil, errors.New("no route to host")
		}
		o := borrowing(p, address, term.Number())
		o.Member, o.Host, o.Confirm = "main/"+name, host, term.Confirm
		return remote.Dial(ctx, o)
	}
	s, err := p.lenders[name].Export(ctx, term.Number())
	if err != nil {
		return nil, err
	}
	if err := term.Confirm(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// wantEqualFiles closes the lenders, and compares their files.
func (p *pair) wantEqualFiles() []storagetest.LogTransaction {
	p.Helper()
	var logs [][]storagetest.LogTransaction
	for i, host := range []string{"one", "two"} {
		if err := p.lenders[host].Close(); err != nil {
			p.Error(err)
		}
		s, err := filestorage.Open(p.Context(), filepath.Join(p.dirs[i], "Data.fs"), filestorage.Options{ReadOnly: true})
		if err != nil {
			p.Fatal(err)
		}
		log, err := storagetest.Log(p.Context(), s)
		if err := errors.Join(err, s.Close()); err != nil {
			p.Fatal(err)
		}
		logs = append(logs, log)
	}
	if diff := cmp.Diff(logs[0], logs[1]); diff != "" {
		p.Errorf("the files differ (-one +two):\n%s", diff)
	}
	return logs[0]
}

// waitInSync waits until both members are.
func (p *pair) waitInSync(m *raidstorage.Mirror) {
	p.Helper()
	for events := m.Watch(p.Context()); ; {
		if len(m.Status().Membership.InSync) == 2 {
			return
		}
		select {
		case <-events:
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// TestAMirrorOfAnOwnAndABorrowedFile commits, packs, loses the other host, and recovers its file.
func TestAMirrorOfAnOwnAndABorrowedFile(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.leads("one", nil)
	commit := func(oid raidstorage.OID, data string, refs ...raidstorage.OID) raidstorage.TID {
		t.Helper()
		tid, err := mirrortest.Commit(m, oid, storagetest.Pickled(data, refs...))
		if err != nil {
			t.Fatal(err)
		}
		return tid
	}
	commit(0, "root", 1)
	commit(1, "a")
	commit(2, "garbage")
	tid := commit(1, "b")
	if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tid, GC: true}); err != nil {
		t.Errorf("pack: %v", err)
	}
	_, err := m.LoadBefore(t.Context(), 2, raidstorage.MaxTID)
	mirrortest.WantErr[*raidstorage.NotFoundError](t, "garbage", err)
	p.links["two"].cut()
	for i := range 10 {
		commit(raidstorage.OID(i%3+1), "while it is away")
	}
	p.waitInSync(m)
	commit(9, "last")
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	if log := p.wantEqualFiles(); len(log) < 12 {
		t.Errorf("the files have %d transactions", len(log))
	}
}

// TestALeaderThatWasStoppedBetweenVoteAndFinish: the other host leads meanwhile, and commits to the
// same object. Then the first one goes on.
func TestALeaderThatWasStoppedBetweenVoteAndFinish(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	goOn := make(chan struct{})
	stopped := make(chan struct{}, 10)
	old := p.leads("one", func(s raidstorage.Storage) raidstorage.Storage {
		f := storagetest.Faulty(s)
		f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 1, Kind: storagetest.Observe, Hook: func() {
			stopped <- struct{}{}
			<-goOn
		}})
		return f
	})
	first, err := mirrortest.Commit(old, 1, "first")
	if err != nil {
		t.Fatal(err)
	}
	late := make(chan error, 1)
	go func() {
		_, err := mirrortest.Commit(old, 1, "late")
		late <- err
	}()
	<-stopped
	<-stopped // it has the votes of both, and has sent no finish

	next := p.leads("two", nil)
	second, err := mirrortest.Commit(next, 1, "second")
	if err != nil {
		t.Fatal(err)
	}
	close(goOn)
	if err := <-late; err == nil {
		t.Error("the late finish was acknowledged")
	}
	if tid, err := mirrortest.Commit(old, 1, "later"); err == nil {
		t.Errorf("the deposed leader has committed %v", tid)
	}
	if _, err := mirrortest.Commit(next, 2, "third"); err != nil {
		t.Error(err)
	}
	if n := len(next.Status().Membership.InSync); n != 2 {
		t.Errorf("%d members are in sync", n)
	}
	if err := next.Close(); err != nil {
		t.Error(err)
	}
	_ = old.Close()
	log := p.wantEqualFiles()
	if len(log) != 3 || log[0].TID != first || log[1].TID != second {
		t.Errorf("the files have %v", slices.Collect(func(yield func(raidstorage.TID) bool) {
			for _, txn := range log {
				if !yield(txn.TID) {
					return
				}
			}
		}))
	}
}
