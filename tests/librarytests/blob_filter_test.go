package librarytests

// This file has the transactions and rewinds of many objects, most of which have no blob.

import (
	"context"
	"crypto/sha256"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const manyObjects = 1000

// manyWith returns manyObjects objects with the same data.
func manyWith(data string) objects {
	all := objects{}
	for oid := range storage.OID(manyObjects) {
		all[oid+1] = data
	}
	return all
}

// localMirror returns a mirror of the files "one" and "two" in dir. codec may be nil.
func localMirror(t *testing.T, dir string, codec raidstorage.Codec, backups ...raidstorage.Archive) (*raidstorage.Mirror, env) {
	cfg := raidstorage.Config{StateDir: t.TempDir(), Archives: func() []raidstorage.Archive { return backups }}
	for _, name := range []string{"one", "two"} {
		path := filepath.Join(dir, name)
		b := filestorage.Backend(name, path, fileOptions(path))
		if codec != nil {
			b = raidstorage.WithCodec(b, codec)
		}
		cfg.Backends = append(cfg.Backends, b)
	}
	m := must(raidstorage.Open(t.Context(), cfg))(t)
	t.Cleanup(func() { testutil.Must(t, m.Close()) })
	return m, newEnv(t, &database{owner: m, user: m})
}

// readsDuring returns the number of loads and openings of blobs that m passes to its backends during work.
func readsDuring(m *raidstorage.Mirror, work func()) (reads int64) {
	before := m.Status().Backends
	work()
	for i, b := range m.Status().Backends {
		reads += b.Counters.Loads - before[i].Counters.Loads
	}
	return reads
}

func (e env) rewind(to storage.TID) past.Report {
	e.Helper()
	return must(past.MirrorOf(e.owner).Rewind(e.ctx, past.RewindOptions{To: to}))(e.T)
}

type identityCodec struct{}

func (identityCodec) Encode(data []byte) ([]byte, error)    { return data, nil }
func (identityCodec) Decode(encoded []byte) ([]byte, error) { return encoded, nil }

func TestPutAndRewindReadEachObjectOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		codec   raidstorage.Codec
		backups []raidstorage.Archive
	}{
		"files":  {},
		"codec":  {codec: identityCodec{}},
		"backup": {backups: []raidstorage.Archive{{Name: "backup", Blobs: new(oneBlob).list}}},
	} {
		m, e := localMirror(t, t.TempDir(), c.codec, c.backups...)
		e.putBlob(manyObjects+1, otherPickle, "a neighbor's blob")
		to := e.commit(manyWith("old"))
		if reads := readsDuring(m, func() { e.commit(manyWith("new")) }); reads > manyObjects*11/10 {
			t.Errorf("%s: Put of %d objects took %d reads", name, manyObjects, reads)
		}
		var report past.Report
		if reads := readsDuring(m, func() { report = e.rewind(to) }); reads > manyObjects*12/10 || report.Objects != manyObjects {
			t.Errorf("%s: a rewind of %d objects took %d reads", name, report.Objects, reads)
		}
	}
}

// If one backend decided alone, the new revision would have no blob, and the next pack would remove the last copy.
func TestLargeChangesKeepABlobWhoseDirectoryOneBackendHasLost(t *testing.T) {
	t.Parallel()
	const oid = 700
	for _, loser := range []string{"one", "two"} {
		for _, isRewind := range []bool{false, true} {
			dir := t.TempDir()
			m, e := localMirror(t, dir, nil)
			e.commit(manyWith("old"))
			tid := e.putBlob(oid, otherPickle, "blob")
			if isRewind {
				e.commit(objects{oid: ""}) // no later revision has a blob
				e.commit(manyWith("new"))
			}
			testutil.Must(t, os.RemoveAll(filepath.Join(dir, loser+".blobs", "0x00")))
			if isRewind {
				tid = e.rewind(tid).TID
			} else {
				tid = e.commit(manyWith("new"))
			}
			if blob, err := e.blobAt(m, oid, tid); blob != "blob" {
				t.Errorf("%s has lost the directory; rewind: %v; the blob is %q, %v", loser, isRewind, blob, err)
			}
		}
	}
}

func TestLargeRewindReportsAZODBBlobWithoutADirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m, e := localMirror(t, dir, nil)
	e.commit(manyWith("old"))
	to := e.putBlob(700, blobPickle, "blob")
	e.commit(objects{700: ""})
	e.commit(manyWith("new"))
	for _, name := range []string{"one", "two"} {
		testutil.Must(t, os.RemoveAll(filepath.Join(dir, name+".blobs", "0x00")))
	}
	if report, err := past.MirrorOf(m).Rewind(e.ctx, past.RewindOptions{To: to, DryRun: true}); report.MissingBlobs != 1 {
		t.Errorf("got %+v, %v", report, err)
	}
}

// oneBlob is a backup with the blob "archived", for the revision of oid that tid holds.
type oneBlob struct {
	oid storage.OID
	tid atomic.Uint64
}

func (b *oneBlob) list(context.Context) (raidstorage.ArchivedBlobs, error) { return b, nil }

func (b *oneBlob) Confirmed(oid storage.OID, tid storage.TID) bool {
	return oid == b.oid && uint64(tid) == b.tid.Load()
}

func (b *oneBlob) Compare(oid storage.OID, tid storage.TID, sum [sha256.Size]byte) (archived, equal bool) {
	return b.Confirmed(oid, tid), sum == sha256.Sum256([]byte("archived"))
}

func (b *oneBlob) OpenBlob(_ context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	if !b.Confirmed(oid, tid) {
		return nil, &storage.NotFoundError{OID: oid, Serial: tid}
	}
	return io.NopCloser(strings.NewReader("archived")), nil
}

func TestLargeChangesKeepABlobThatOnlyABackupHas(t *testing.T) {
	t.Parallel()
	for name, record := range map[string]string{
		"usual":      blobPickle,
		"encrypted":  ".e hides the class",
		"protocol 4": "\x80\x04\x8c\x09ZODB.blob\x8c\x04Blob\x93.\x80\x04N.",
	} {
		for _, change := range []string{"put", "bulk load", "rewind"} {
			t.Run(name+"/"+change, func(t *testing.T) { checkBlobOfBackupIsKept(t, record, change) })
		}
	}
}

func checkBlobOfBackupIsKept(t *testing.T, record, change string) {
	dir, backup := t.TempDir(), &oneBlob{oid: 700}
	m, e := localMirror(t, dir, nil, raidstorage.Archive{Name: "backup", Blobs: backup.list})
	old := manyWith("old")
	if change == "bulk load" { // after many new objects, Put guesses that the others are new as well
		maps.DeleteFunc(old, func(oid storage.OID, _ string) bool { return oid <= 100 })
	}
	e.commit(old)
	tid := e.putBlob(backup.oid, record, "archived")
	backup.tid.Store(uint64(tid))
	if change == "rewind" {
		e.commit(objects{backup.oid: ""}) // no later revision has a blob
		e.commit(manyWith("new"))
	}
	for _, name := range []string{"one", "two"} {
		testutil.Must(t, os.RemoveAll(filepath.Join(dir, name+".blobs", "0x00")))
	}
	if change == "rewind" {
		tid = e.rewind(tid).TID
	} else {
		tid = must(storage.Transact(e.ctx, m, storage.Meta{}, putInOrder))(t)
	}
	if blob, err := e.blobAt(m, backup.oid, tid); blob != "archived" {
		t.Errorf("the blob is %q, %v", blob, err)
	}
}

func putInOrder(tx *storage.Tx) error {
	for oid := range storage.OID(manyObjects) {
		if err := tx.Put(oid+1, []byte("new")); err != nil {
			return err
		}
	}
	return nil
}

// ownBlobs is a wrapper that has a blob for every revision, of which the storage below knows nothing.
type ownBlobs struct{ storage.Forwarder }

func (ownBlobs) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader("the wrapper's")), nil
}

func TestLargePutKeepsTheBlobsOfAWrapper(t *testing.T) {
	t.Parallel()
	e := newEnv(t, file(t))
	few := objects{}
	for oid := range storage.OID(20) {
		few[oid] = "data"
	}
	e.commit(few)
	tid := e.commitTo(ownBlobs{storage.Forwarder{Inner: e.owner}}, few)
	if blob, err := e.blobAt(e.owner, 19, tid); blob != "the wrapper's" {
		t.Errorf("the blob is %q, %v", blob, err)
	}
}

// repairedByCheck is a storage, and the transaction of its rewind. Its loads return damaged data until the check of the
// sources, as if a repair had just preceded that.
type repairedByCheck struct {
	storage.Forwarder
	past.Txn
	isRepaired atomic.Bool
	staged     objects
}

func (s *repairedByCheck) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.Inner.LoadBefore(ctx, oid, before)
	if err == nil && !s.isRepaired.Load() {
		rev.Data = []byte("damaged")
	}
	return rev, err
}

func (s *repairedByCheck) CheckSources(context.Context, []storage.TID) map[storage.TID]past.Refusal {
	s.isRepaired.Store(true)
	return nil
}

func (s *repairedByCheck) Stage(_ context.Context, oid storage.OID, data []byte, _ io.Reader) error {
	s.staged[oid] = string(data)
	return nil
}

func (*repairedByCheck) Commit(context.Context, storage.Meta, past.Locked, func(context.Context) error) (storage.TID, error) {
	return 0, nil
}

func TestRewindStagesOnlyWhatItLoadedAfterTheCheckOfItsSource(t *testing.T) {
	t.Parallel()
	const old, later = "plumless", "buckeroo" // they have the same CRC
	e := newEnv(t, &database{owner: memstorage.New("memory")})
	to := e.commit(manyWith(old))
	e.commit(manyWith(later))
	s := &repairedByCheck{Forwarder: storage.Forwarder{Inner: e.owner}, staged: objects{}}
	must(past.Rewind(e.ctx, s, s, past.RewindOptions{To: to}, time.Now()))(t)
	for oid := range manyWith(old) {
		if s.staged[oid] != old {
			t.Fatalf("object %v is staged as %q", oid, s.staged[oid])
		}
	}
}
