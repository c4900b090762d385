package remote_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// twoFiles is a mirror of the file "near", and of the file "far" on another host. They have no checksums, as
// if Python had written them.
type twoFiles struct {
	*raidstorage.Mirror
	t        *testing.T
	dir      string
	exporter *remote.Exporter
	old      atomic.Bool // the host computes no digests, as in version 0.5
}

type versionedFile struct {
	*filestorage.Storage
	old *atomic.Bool
}

func (f versionedFile) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	v, err := f.Storage.TakeInventory(ctx, then)
	if f.old.Load() {
		v = struct{ inventory.Inventory }{v}
	}
	return v, err
}

// Check always succeeds. A periodic health check would degrade a backend whose marker or last transaction
// is damaged at that moment, before a verification can read it.
func (versionedFile) Check(context.Context) error { return nil }

func (p *twoFiles) must(err error) {
	p.t.Helper()
	testutil.Must(p.t, err)
}

func (p *twoFiles) file(name string) opener {
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := filestorage.Open(openargs.WithPeers(ctx, nil), filepath.Join(p.dir, name), filestorage.Options{Durability: filestorage.NoSync})
		if err != nil {
			return nil, err
		}
		return versionedFile{s, &p.old}, nil
	}
}

func (p *twoFiles) start() {
	p.exporter = newExporter(p.t, p.file("far"))
	opts := dialOptions(p.t, serve(p.t, nil, map[string]*remote.Exporter{"main/a": p.exporter}), 1)
	p.Mirror = mirrorfixture.Open(p.t, raidstorage.Config{
		StateDir: filepath.Join(p.dir, "state"), AutoRecover: raidstorage.AutoRecoverOff, RetryMin: time.Microsecond,
		Backends: []raidstorage.Backend{
			{Name: "near", Open: p.file("near")},
			{Name: "far", Open: func(ctx context.Context) (storage.Storage, error) { return remote.Dial(ctx, opts) }},
		},
	})
}

func (p *twoFiles) stop() { p.must(errors.Join(p.Close(), p.exporter.Close())) }

// newTwoFiles commits three revisions of the root object, and undoes the last two in one transaction.
func newTwoFiles(t *testing.T, python2 bool) *twoFiles {
	p := &twoFiles{t: t, dir: t.TempDir()}
	p.start()
	tids := []storage.TID{0}
	for i := range 3 {
		meta := storage.Meta{Python2: python2, User: []byte("u"), Description: []byte("d")}
		if i == 1 {
			meta.Extension = []byte("\x80\x03}X\x03\x00\x00\x00keyX\x05\x00\x00\x00values.")
		}
		tids = append(tids, storagetest.Transact(t, p.Mirror, meta, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 0, tids[i], fmt.Appendf(nil, "revision %d", i))
		}))
	}
	storagetest.Transact(t, p.Mirror, storage.Meta{}, func(txn storage.Txn) error {
		return errors.Join(storage.Undo(t.Context(), txn, tids[3]), storage.Undo(t.Context(), txn, tids[2]))
	})
	return p
}

func (p *twoFiles) read(name string) []byte {
	b, err := os.ReadFile(filepath.Join(p.dir, name))
	p.must(err)
	return b
}

func (p *twoFiles) write(name string, at int, b ...byte) {
	f, err := os.OpenFile(filepath.Join(p.dir, name), os.O_WRONLY, 0)
	p.must(err)
	_, err = f.WriteAt(b, int64(at))
	p.must(errors.Join(err, f.Close()))
}

func (p *twoFiles) findings() []raidstorage.Finding {
	p.t.Helper()
	r, err := p.Verify(p.t.Context(), raidstorage.VerifyOptions{KeepAll: true})
	if err != nil || len(r.Backends) != 2 || len(r.Unread) > 0 {
		p.t.Fatalf("report %+v, error %v", r, err)
	}
	return r.Listed
}

func TestBackendWithAWrongPointerStaysOutUntilItIsCopiedAgain(t *testing.T) {
	t.Parallel()
	p := newTwoFiles(t, false)
	const previousFromData = 19 // its last byte
	p.write("near", bytes.Index(p.read("near"), []byte("revision 1"))-previousFromData, 0)
	r, err := p.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	if err != nil || fmt.Sprint(r.Degraded) != "[near]" {
		t.Fatalf("report %+v, error %v", r, err)
	}
	mirrorfixture.WantErr[*raidstorage.DivergedError](t, "a plain recovery", p.Recover(t.Context(), "near"))
	p.must(p.RecoverWith(t.Context(), "near", raidstorage.RecoverOptions{Rollback: true}))
	if found := p.findings(); len(found) > 0 {
		t.Errorf("after the resync: %v", found)
	}
}

// zodbupdate --convert-py3 changes the marker of one file, and appends the converted records.
func TestConversionToPython3ReachesAllBackends(t *testing.T) {
	t.Parallel()
	for converted, other := range map[string]string{"near": "far", "far": "near"} {
		p := newTwoFiles(t, true)
		p.stop()
		p.write(converted, 0, []byte("FS30")...)
		s, err := p.file(converted)(t.Context())
		p.must(err)
		storeObjects(t, s, 1, 1)
		p.must(s.Close())
		p.start()
		p.must(p.Recover(t.Context(), other))
		if marker, found := string(p.read(other)[:4]), p.findings(); marker != "FS30" || p.Python2() || len(found) > 0 {
			t.Errorf("%s has the marker %s; the mirror holds Python 2: %v; findings: %v", other, marker, p.Python2(), found)
		}
	}
}
