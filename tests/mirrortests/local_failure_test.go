package mirrortests

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// remoteWithoutTempDir puts backend i behind a ZEO server, whose client cannot create temporary
// files. wrap is applied to the client.
func remoteWithoutTempDir(t *testing.T, w *mirrorfixture.World, i int, wrap func(raidstorage.Storage) raidstorage.Storage) {
	t.Helper()
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": w.Disks[i]}, TempDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		server.Close()
		<-served
	})
	opts := zeoclient.Options{Addresses: []string{l.Addr().String()}, TempDir: filepath.Join(t.TempDir(), "missing")}
	w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		s, err := zeoclient.Open(ctx, opts)
		if err != nil {
			return nil, err
		}
		return wrap(s), nil
	}
}

// commitBlobs commits three new blobs, of which a ZEO client can upload only one before the vote.
func commitBlobs(ctx context.Context, s raidstorage.Storage) error {
	txn, err := s.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		return err
	}
	defer txn.Abort(ctx)
	for oid := range raidstorage.OID(3) {
		if err := raidstorage.StoreBlob(ctx, txn, 10+oid, 0, []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."), strings.NewReader("blob")); err != nil {
			return err
		}
	}
	if _, err = txn.Vote(ctx); err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}

func TestUploadNeedsNoCopyForRemoteBackends(t *testing.T) {
	w := mirrorfixture.NewWorld(t, 2)
	remoteWithoutTempDir(t, w, 1, func(s raidstorage.Storage) raidstorage.Storage { return s })
	m := w.Start()
	if err := commitBlobs(t.Context(), m); err != nil {
		t.Fatal(err)
	}
	w.WantInSync("b1", "b2")
	if got, err := mirrorfixture.ReadBlob(w.Disks[1].OpenBlob(t.Context(), 10, w.Serial(m, 10))); got != "blob" {
		t.Errorf("the remote backend has the blob %q (%v)", got, err)
	}
}

// copying hides the type of blob readers, as a wrapper that encrypts them would.
type copying struct{ raidstorage.Storage }

type copyingTxn struct{ raidstorage.Txn }

func (s copying) OpenBlob(ctx context.Context, oid raidstorage.OID, tid raidstorage.TID) (io.ReadCloser, error) {
	return s.Storage.(raidstorage.BlobLoader).OpenBlob(ctx, oid, tid)
}

func (s copying) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := s.Storage.Begin(ctx, meta)
	return copyingTxn{txn}, err
}

func (t copyingTxn) StoreBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID, data []byte, blob io.Reader) error {
	return raidstorage.StoreBlob(ctx, t.Txn, oid, serial, data, io.MultiReader(blob))
}

func TestFailedSpoolOfRemoteClientDropsNoBackend(t *testing.T) {
	w := mirrorfixture.NewWorld(t, 2)
	remoteWithoutTempDir(t, w, 1, func(s raidstorage.Storage) raidstorage.Storage { return copying{s} })
	m := w.Start()
	if err := commitBlobs(t.Context(), m); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("upload: got %v, want the error of the temporary directory", err)
	}
	w.MustCommit(m, 1, "small")
	w.WantInSync("b1", "b2")
}

func TestLackOfDescriptorsDropsNoBackend(t *testing.T) {
	exhausted := &fs.PathError{Op: "open", Path: "file", Err: syscall.EMFILE}
	for call, use := range map[storagetest.Call]func(*testing.T, *world, *raidstorage.Mirror){
		storagetest.CallStoreBlob: func(t *testing.T, _ *world, m *raidstorage.Mirror) { _ = commitBlobs(t.Context(), m) },
		storagetest.CallOpenBlob: func(t *testing.T, w *world, m *raidstorage.Mirror) {
			_, _ = mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 106, w.Serial(m, 106)))
		},
	} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.Fill(m, 6)
				b1 := w.Backend("b1")
				b1.Inject(storagetest.Fault{Call: call, Err: exhausted})
				if call == storagetest.CallOpenBlob { // either may be read first
					w.Backend("b2").Inject(storagetest.Fault{Call: call, Err: exhausted})
				}
				use(t, w, m)
				synctest.Wait()
				if b1.Fired() == 0 {
					t.Error("the fault was not hit")
				}
				w.MustCommit(m, 1, "small")
				w.WantInSync("b1", "b2")
			})
		})
	}
}

// A transaction that fits on too few backends is refused, and smaller ones commit meanwhile. Remote
// backends report a full disk as text.
func TestFullDisksBelowTheQuorumStayInSync(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallStoreBlob, Err: syscall.ENOSPC})
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStoreBlob, Err: errors.New("OSError(28, 'No space left on device')")})
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "upload", commitBlobs(t.Context(), m))
		w.MustCommit(m, 1, "small")
		w.WantEqual("b1", "b2", "b3")
	})
}

func TestUploadThatAllBackendsRefuseFailsAlone(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		for _, name := range []string{"b1", "b2", "b3"} {
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallStoreBlob, Err: syscall.EACCES})
		}
		upload := func() {
			t.Helper()
			if err := commitBlobs(t.Context(), m); !errors.Is(err, syscall.EACCES) || strings.Contains(err.Error(), "in sync") {
				t.Errorf("the upload returned %v, want EACCES without a quorum error", err)
			}
			mirrorfixture.WantData(t, m, 1, "before")
			w.MustCommit(m, 2, "without a blob")
		}
		upload()
		w.WantInSync("b1", "b2", "b3")

		w.SetDown(true, "b3")
		w.Backend("b3").CutOff()
		upload()
		w.WantInSync("b1", "b2")

		if got := m.Status().Warnings; len(got) != 1 || got[0].Kind != "uploads-failing" {
			t.Errorf("warnings: %v", got)
		}
		w.Heal()
		if err := commitBlobs(t.Context(), m); err != nil || len(m.Status().Warnings) > 0 {
			t.Errorf("after the correction: %v, warnings %v", err, m.Status().Warnings)
		}
	})
}
