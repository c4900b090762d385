package remote_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// pair is two hosts that export one file each.
type pair struct {
	*testing.T
	lock      *clustertest.Election
	dirs      []string
	exporters map[string]*remote.Exporter // by host name
	links     map[string]*connTracker     // the connections to each host
	unchecked bool                        // files that are opened from now on do not check their reads

	mu    sync.Mutex        // guards ports
	ports map[string]string // addresses by host name; "" if the host is down
}

func newPair(t *testing.T) *pair {
	t.Helper()
	return newPairIn(t, testing.TB.TempDir)
}

// newPairIn is like newPair, with the files in directories that newDir returns.
func newPairIn(t *testing.T, newDir func(testing.TB) string) *pair {
	t.Helper()
	p := &pair{T: t, lock: clustertest.New(10 * time.Millisecond), exporters: map[string]*remote.Exporter{}, ports: map[string]string{}, links: map[string]*connTracker{}}
	for _, host := range []string{"one", "two"} {
		dir := newDir(t)
		p.dirs = append(p.dirs, dir)
		p.start(host, dir)
	}
	return p
}

// start makes a host export the file in dir.
func (p *pair) start(host, dir string) {
	p.Helper()
	p.exporters[host] = newExporter(p, func(ctx context.Context) (storage.Storage, error) {
		if p.unchecked {
			ctx = openargs.WithPeers(ctx, nil)
		}
		return inFile(dir, filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})(ctx)
	})
	p.links[host] = &connTracker{}
	address := serve(p, p.links[host].wrap, map[string]*remote.Exporter{"main/" + host: p.exporters[host]})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ports[host] = address
}

// kill stops a host, which is unreachable until it is started again.
func (p *pair) kill(host string) {
	p.Helper()
	p.mu.Lock()
	p.ports[host] = ""
	p.mu.Unlock()
	if err := p.exporters[host].Close(); err != nil {
		p.Error(err)
	}
}

// address returns the address at which a host exports its file.
func (p *pair) address(host string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ports[host]
}

// lead makes a host acquire the leader lock, which is never renewed, and open the mirror. If around
// is not nil, it wraps each backend.
func (p *pair) lead(host string, around func(raidstorage.Storage) raidstorage.Storage) *raidstorage.Mirror {
	p.Helper()
	if err := p.lock.Wait(p.Context()); err != nil {
		p.Fatal(err)
	}
	term, err := p.lock.Take(p.Context(), cluster.Host{Name: host}, cluster.AnyTerm)
	if err != nil {
		p.Fatal(err)
	}
	cfg := raidstorage.Config{Membership: term.Register("main"), TempDir: p.TempDir(), RetryMin: 10 * time.Millisecond, RetryMax: 100 * time.Millisecond}
	for _, name := range []string{"one", "two"} {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := p.openBackend(ctx, term, host, name)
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
	p.Cleanup(func() { _ = m.Close() }) // Close fails on a fenced leader
	return m
}

// openBackend opens a backend for a leader: its own directly, and the other over the network.
func (p *pair) openBackend(ctx context.Context, term cluster.Term, host, name string) (raidstorage.Storage, error) {
	if name != host {
		address := p.address(name)
		if address == "" {
			return nil, errors.New("no route to host")
		}
		o := dialOptions(p, address, term.Number())
		o.Member, o.Host, o.Confirm = "main/"+name, host, term.Confirm
		return remote.Dial(ctx, o)
	}
	s, err := p.exporters[name].Export(ctx, term.Number())
	if err != nil {
		return nil, err
	}
	if err := term.Confirm(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// wantEqualFiles closes the exporters and compares their files.
func (p *pair) wantEqualFiles() []storagetest.LogTransaction {
	p.Helper()
	var logs [][]storagetest.LogTransaction
	for i, host := range []string{"one", "two"} {
		if err := p.exporters[host].Close(); err != nil {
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

// waitInSync waits until both backends are in sync.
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

// TestMirrorOfALocalAndARemoteFile commits, packs, loses the other host, and recovers its file.
func TestMirrorOfALocalAndARemoteFile(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.lead("one", nil)
	commit := func(oid raidstorage.OID, data string, refs ...raidstorage.OID) raidstorage.TID {
		t.Helper()
		tid, err := mirrorfixture.Commit(m, oid, storagetest.Pickled(data, refs...))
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
	mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "garbage", err)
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

// While the first leader is paused, the other host takes over and commits to the same object. Then
// the first leader resumes.
func TestLeaderPausedBetweenVoteAndFinishIsFenced(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	resume := make(chan struct{})
	stopped := make(chan struct{}, 10)
	old := p.lead("one", func(s raidstorage.Storage) raidstorage.Storage {
		f := storagetest.Faulty(s)
		f.Inject(storagetest.Fault{Call: storagetest.CallFinish, After: 1, Kind: storagetest.Observe, Hook: func() {
			stopped <- struct{}{}
			<-resume
		}})
		return f
	})
	first, err := mirrorfixture.Commit(old, 1, "first")
	if err != nil {
		t.Fatal(err)
	}
	late := make(chan error, 1)
	go func() {
		_, err := mirrorfixture.Commit(old, 1, "late")
		late <- err
	}()
	<-stopped
	<-stopped // both backends have voted, and no finish was sent

	next := p.lead("two", nil)
	second, err := mirrorfixture.Commit(next, 1, "second")
	if err != nil {
		t.Fatal(err)
	}
	close(resume)
	if err := <-late; err == nil {
		t.Error("the late finish was acknowledged")
	}
	if tid, err := mirrorfixture.Commit(old, 1, "later"); err == nil {
		t.Errorf("the fenced leader committed %v", tid)
	}
	if _, err := mirrorfixture.Commit(next, 2, "third"); err != nil {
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

// A host crashes together with the leader, during a commit that reached only its file. The
// unacknowledged transaction is truncated and saved.
func TestCrashedHostRejoinsWithoutItsUnacknowledgedCommit(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	var own *storagetest.FaultyStorage
	m := p.lead("one", func(s raidstorage.Storage) raidstorage.Storage {
		f := storagetest.Faulty(s)
		if _, err := raidstorage.Can[storage.Remote](s); err != nil {
			own = f
		}
		return f
	})
	if _, err := mirrorfixture.Commit(m, 1, "before"); err != nil {
		t.Fatal(err)
	}
	own.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect})
	p.lock.On(clustertest.Always(clustertest.Fault{Fails: true}))
	_, err := mirrorfixture.Commit(m, 1, "nobody was told")
	mirrorfixture.WantErr[*raidstorage.OutcomeUnknownError](t, "the commit", err)
	p.kill("two")
	_ = m.Close()
	p.lock.On(nil)

	m = p.lead("one", nil)
	mirrorfixture.WantData(t, m, 1, "before")
	last, err := mirrorfixture.Commit(m, 1, "after")
	if err != nil {
		t.Fatal(err)
	}
	p.start("two", p.dirs[1])
	p.waitInSync(m)
	mirrorfixture.WantData(t, m, 1, "after")
	if _, err := mirrorfixture.Commit(m, 2, "goes on"); err != nil {
		t.Error(err)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	if log := p.wantEqualFiles(); len(log) != 3 || log[1].TID != last {
		t.Errorf("the files have %d transactions", len(log))
	}
	if kept, err := filepath.Glob(filepath.Join(p.dirs[1], "Data.fs.tr0")); err != nil || len(kept) != 1 {
		t.Errorf("what was cut off is not kept: %v, %v", kept, err)
	}
}

// mirrorOf opens a mirror, which is closed after the test.
func mirrorOf(t testing.TB, members ...opener) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{StateDir: t.TempDir()}
	for i, open := range members {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: fmt.Sprint("member", i), Open: open})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// An object that was referenced again after the pack time is kept, and all files stay equal. A
// mirror with a ZEO server would refuse this pack.
func TestAMirrorOfSeveralHostsPacksExactly(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.lead("one", nil)
	commit := func(oid raidstorage.OID, data string, refs ...raidstorage.OID) raidstorage.TID {
		t.Helper()
		tid, err := mirrorfixture.Commit(m, oid, storagetest.Pickled(data, refs...))
		if err != nil {
			t.Fatal(err)
		}
		return tid
	}
	commit(0, "root", 1)
	commit(1, "linked again")
	commit(2, "garbage")
	unlinked := commit(0, "root")
	commit(0, "root", 1)
	opts := raidstorage.PackOptions{Through: unlinked, GC: true}
	if e, err := m.EstimatePack(t.Context(), opts); err != nil || e.Objects != 1 {
		t.Errorf("a pack would drop %d objects: %v", e.Objects, err)
	}
	if err := m.Pack(t.Context(), opts); err != nil {
		t.Errorf("pack: %v", err)
	}
	mirrorfixture.WantData(t, m, 1, storagetest.Pickled("linked again"))
	_, err := m.LoadBefore(t.Context(), 2, raidstorage.MaxTID)
	mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "garbage", err)
	if r := m.Status().Membership; len(r.InSync) != 2 || len(r.Unpacked) != 0 {
		t.Errorf("the record is %+v", r)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	p.wantEqualFiles()
}

// A host that fails during a pack returns, and is packed like the other one.
func TestHostThatFailsDuringAPackRejoinsPacked(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	m := p.lead("one", nil)
	for oid := range raidstorage.OID(10) {
		if _, err := mirrorfixture.Commit(m, oid, storagetest.Pickled("garbage, but for the root")); err != nil {
			t.Fatal(err)
		}
	}
	events := m.Watch(t.Context())
	packed := make(chan error, 1)
	go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}) }()
	for e := range events {
		if e.Kind == raidstorage.EventPack && e.Pack.Phase == raidstorage.PackPreparing {
			p.links["two"].cut()
			break
		}
	}
	t.Logf("the pack ended with: %v", <-packed)
	if _, err := mirrorfixture.Commit(m, 0, storagetest.Pickled("root")); err != nil {
		t.Error(err)
	}
	p.waitInSync(m)
	if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}); err != nil {
		t.Errorf("the next pack: %v", err)
	}
	p.waitInSync(m)
	if err := m.Close(); err != nil {
		t.Error(err)
	}
	p.wantEqualFiles()
}

// With two copies that differ, only the checksums on the other host show that the leader's is wrong:
// its own transaction has a second damaged record.
func TestAVerificationUsesAnotherHostsChecksums(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	p.unchecked = true
	m := p.lead("one", nil)
	txn, err := m.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	for oid := range raidstorage.OID(2) {
		if err := txn.Store(t.Context(), oid+1, 0, []byte(storagetest.Pickled("intact"))); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(p.dirs[0], "Data.fs")
	intact, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.Write(bytes.ReplaceAll(intact, []byte("intact"), []byte("broken")))
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}

	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	if err != nil || report.Repaired != 2 {
		t.Errorf("repaired %d records, want 2: %v, %v", report.Repaired, report.Listed, err)
	}
	if got, err := os.ReadFile(path); err != nil || bytes.Count(got, []byte("intact")) != 2 {
		t.Errorf("the leader's file is still damaged: %v", err)
	}
}

// blockingReader is a blob whose second half can be read only after resume is closed.
type blockingReader struct {
	content string
	readers chan struct{} // receives a value from each blocked reader
	resume  chan struct{}
}

func (w *blockingReader) ReadAt(p []byte, off int64) (int, error) {
	if off+int64(len(p)) > int64(len(w.content)/2) {
		w.readers <- struct{}{}
		<-w.resume
	}
	return strings.NewReader(w.content).ReadAt(p, off)
}

// Commits continue while the local and the remote file receive a blob (rule C1).
func TestC1RemoteBlobUploadDoesNotBlockCommits(t *testing.T) {
	t.Parallel()
	file := func() (opener, string) {
		dir := t.TempDir()
		return inFile(dir, filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}), dir
	}
	here, _ := file()
	there, _ := file()
	elsewhere := newExporter(t, there)
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": elsewhere})
	m := mirrorOf(t, here, func(ctx context.Context) (raidstorage.Storage, error) {
		return remote.Dial(ctx, dialOptions(t, address, 1))
	})
	storagetest.Commit(t, m, map[raidstorage.OID]string{0: storagetest.Pickled("root")})
	content := strings.Repeat("0123456789", 200_000)
	bytes := &blockingReader{content, make(chan struct{}, 100), make(chan struct{})}
	var taken []storage.TakenBlob
	var failed error
	var upload sync.WaitGroup
	upload.Go(func() {
		taken, failed = m.TakeBlobs(t.Context(), []storage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(bytes, 0, int64(len(content)))}})
	})
	<-bytes.readers
	<-bytes.readers
	storagetest.Commit(t, m, map[raidstorage.OID]string{2: storagetest.Pickled("small")})
	close(bytes.resume)
	upload.Wait()
	if failed != nil {
		t.Fatal(failed)
	}
	blob, err := taken[0].Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	tid := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), blob)
	})
	taken[0].Release()
	if status := m.Status(); status.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v", status.Condition)
	}
	s := export(t, elsewhere, 2)
	stored, err := s.(raidstorage.BlobLoader).OpenBlob(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(stored)
	if err = errors.Join(err, stored.Close()); err != nil || string(got) != content {
		t.Errorf("the other host has %d bytes, %v", len(got), err)
	}
}
