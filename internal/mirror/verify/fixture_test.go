package verify_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."

// fakeReplica is a file storage with fault injection.
type fakeReplica struct {
	*storagetest.FaultyStorage
	name, dir string
	failure   error
	repairs   int
}

func (r *fakeReplica) Name() string                  { return r.name }
func (r *fakeReplica) Storage() storage.Storage      { return r.FaultyStorage }
func (r *fakeReplica) Failed() bool                  { return r.failure != nil }
func (r *fakeReplica) Fail(reason error)             { r.failure = reason }
func (r *fakeReplica) AwaitReleases(context.Context) {}
func (r *fakeReplica) CountRepair()                  { r.repairs++ }

// fakeMirror implements verify.Mirror and verify.Locked, and records what is done to it.
type fakeMirror struct {
	*verify.Verifier
	t      *testing.T
	all    []*fakeReplica
	inSync []verify.Replica
	quorum int
	last   storage.TID

	archives []verify.Archive

	commitLock sync.Mutex
	damaged    []string
	repaired   []string
	lost       *verify.BlobList
}

// newMirror returns a mirror of n empty replicas, named a, b, and so on.
func newMirror(t *testing.T, n int) *fakeMirror {
	t.Helper()
	m := &fakeMirror{t: t, quorum: 1, last: 0x03 << 56} // a tid whose blob file name has all 16 digits
	m.Verifier = verify.New(m, verify.Config{Clock: time.Now, CopyBlobs: true, Damage: damage.NewList(func() {}),
		Archives: func() []verify.Archive { return m.archives },
		TempFile: func() (verify.TempFile, error) { return os.CreateTemp(t.TempDir(), "") },
	})
	for i := range n {
		r := &fakeReplica{name: string(rune('a' + i)), dir: t.TempDir()}
		// Only a storage that calls fsync writes checksums.
		s, err := filestorage.Open(t.Context(), filepath.Join(r.dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(r.dir, "blobs")})
		if err != nil {
			t.Fatal(err)
		}
		r.FaultyStorage = storagetest.Faulty(s)
		t.Cleanup(func() { r.Close() })
		m.all, m.inSync = append(m.all, r), append(m.inSync, r)
	}
	return m
}

func (m *fakeMirror) ReadTimeout() time.Duration  { return time.Minute }
func (m *fakeMirror) PackTimeout() time.Duration  { return time.Hour }
func (m *fakeMirror) LastTID() storage.TID        { return m.last }
func (m *fakeMirror) Logger() *slog.Logger        { return slog.New(slog.DiscardHandler) }
func (m *fakeMirror) View() verify.View           { return verify.View{Last: m.last, Serving: m.Live()} }
func (m *fakeMirror) LostBlobs() *verify.BlobList { return m.lost }
func (m *fakeMirror) PartialBlobsChanged()        {}
func (m *fakeMirror) Unlock()                     { m.commitLock.Unlock() }
func (m *fakeMirror) Repaired(name, _ string)     { m.repaired = append(m.repaired, name) }

func (m *fakeMirror) Detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Grace: time.Minute, Start: func(f func()) bool {
		go f()
		return true
	}}
}

func (m *fakeMirror) Membership() verify.Membership {
	membership := verify.Membership{FullBackends: len(m.all)}
	for _, r := range m.inSync {
		membership.InSync = append(membership.InSync, r.Name())
	}
	return membership
}

func (m *fakeMirror) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return m.all[0].Iterate(ctx, from, through)
}

func (m *fakeMirror) Background(context.Context, string, func()) (func(), error) {
	return func() {}, nil
}

func (m *fakeMirror) BlobReplicas(serving []verify.Replica, _ storage.TID) ([]verify.Replica, bool) {
	return serving, len(serving) == len(m.all)
}

func (m *fakeMirror) UpdateLostBlobs(_ context.Context, edit func(*verify.BlobList) *verify.BlobList) error {
	m.lost = edit(m.lost)
	return nil
}

func (m *fakeMirror) Lock(ctx context.Context) (verify.Locked, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if !m.commitLock.TryLock() {
		panic("the commit lock is already held")
	}
	return m, nil
}

func (m *fakeMirror) Live() []verify.Replica {
	return slices.DeleteFunc(slices.Clone(m.inSync), verify.Replica.Failed)
}

func (m *fakeMirror) Read(ctx context.Context, replicas []verify.Replica, read func(context.Context, verify.Replica) (any, error)) (results []verify.Result) {
	for _, r := range replicas {
		value, err := read(ctx, r)
		results = append(results, verify.Result{Value: value, Err: err})
	}
	return results
}

func (m *fakeMirror) Write(ctx context.Context, _ verify.Replica, write func(context.Context) (string, error)) (string, error) {
	if m.commitLock.TryLock() {
		panic("write without the commit lock")
	}
	return write(ctx)
}

func (m *fakeMirror) Degrade(_ context.Context, names []string, _ func(string) string) (string, error) {
	if len(m.inSync)-len(names) < m.quorum {
		return "too few would remain", nil
	}
	m.remove(names...)
	return "", nil
}

func (m *fakeMirror) MarkDamaged(_ context.Context, name, _ string) error {
	m.damaged = append(m.damaged, name)
	return nil
}

// remove takes replicas out of the in-sync set.
func (m *fakeMirror) remove(names ...string) {
	m.inSync = slices.DeleteFunc(m.inSync, func(r verify.Replica) bool { return slices.Contains(names, r.Name()) })
}

// commit writes the next transaction to all replicas. It stores object oid with the given text, or
// as a blob if blob is not empty.
func (m *fakeMirror) commit(oid storage.OID, text, blob string) storage.TID {
	m.t.Helper()
	return m.commitTo(m.all, oid, text, blob)
}

func (m *fakeMirror) commitTo(replicas []*fakeReplica, oid storage.OID, text, blob string) storage.TID {
	m.t.Helper()
	m.last += 1 << 32
	for _, r := range replicas {
		storagetest.Transact(m.t, r.FaultyStorage, storage.Meta{TID: m.last}, func(txn storage.Txn) error {
			if blob == "" {
				return txn.Store(m.t.Context(), oid, 0, []byte(storagetest.Pickled(text)))
			}
			return txn.(storage.BlobTxn).StoreBlob(m.t.Context(), oid, 0, []byte(blobRecord), strings.NewReader(blob))
		})
	}
	return m.last
}

// run runs a verification from the start.
func (m *fakeMirror) run(opts verify.Options) verify.Report {
	m.t.Helper()
	opts.MaxFindings = 100
	report, err := m.Run(heal.Direct(m.t.Context()), opts, verify.Report{}) // as a mirror does
	if err != nil {
		m.t.Fatal(err)
	}
	return report
}

// damage overwrites text in the data file of replica i.
func (m *fakeMirror) damage(i int, text, with string) {
	m.t.Helper()
	f, err := os.OpenFile(filepath.Join(m.all[i].dir, "Data.fs"), os.O_RDWR, 0)
	m.check(err)
	defer f.Close()
	content, err := io.ReadAll(f)
	m.check(err)
	_, err = f.WriteAt([]byte(with), int64(bytes.Index(content, []byte(text))))
	m.check(err)
}

// setBlob replaces the file of a blob of replica i, or removes it if content is empty.
func (m *fakeMirror) setBlob(i int, oid storage.OID, tid storage.TID, content string) {
	m.t.Helper()
	path := m.blobPath(i, oid, tid)
	m.check(os.RemoveAll(path))
	if content != "" {
		m.check(os.WriteFile(path, []byte(content), 0o600))
	}
}

// wantBlobs checks the file of a blob on each replica. An empty string stands for a missing file.
func (m *fakeMirror) wantBlobs(oid storage.OID, tid storage.TID, want ...string) {
	m.t.Helper()
	var got []string
	for i := range m.all {
		content, err := os.ReadFile(m.blobPath(i, oid, tid))
		if !os.IsNotExist(err) {
			m.check(err)
		}
		got = append(got, string(content))
	}
	if !slices.Equal(got, want) {
		m.t.Errorf("got blobs %q, want %q", got, want)
	}
}

func (m *fakeMirror) blobPath(i int, oid storage.OID, tid storage.TID) string {
	path := filepath.Join(m.all[i].dir, "blobs")
	for _, b := range oid.Bytes() {
		path = filepath.Join(path, fmt.Sprintf("0x%02x", b))
	}
	return filepath.Join(path, "0x"+tid.String()+".blob")
}

func (m *fakeMirror) check(err error) {
	m.t.Helper()
	testutil.Must(m.t, err)
}

// wantFindings checks the listed findings, each given as "backend: kind" and its flags.
func wantFindings(t *testing.T, report verify.Report, want ...string) {
	t.Helper()
	var got []string
	for _, f := range report.Listed {
		s := f.Backend + ": " + string(f.Kind)
		if f.Wrong {
			s += ", wrong"
		}
		if f.Repaired {
			s += ", repaired"
		}
		got = append(got, s)
	}
	wantStrings(t, fmt.Sprintf("findings %v", report.Listed), got, want...)
}

func wantStrings(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", what, got, want)
	}
}
