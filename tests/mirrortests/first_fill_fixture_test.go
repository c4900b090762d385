package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	messageBytes     = "copied the log as bytes"
	messageRereading = "reading the source of a copy again"
	messageConfirmed = "second read has confirmed"
)

// firstFill is a site that moves in: its first backend has files without sums, and the others are empty.
type firstFill struct {
	*disks
	log                 testutil.Buffer
	logBytes, blobBytes atomic.Int64 // read from all backends
	// onRead may change, delay or fail what the first backend has read.
	onRead atomic.Pointer[func([]byte) error]
}

type watchedDisk struct {
	heal.Peers
	fill *firstFill
}

// ReadAt implements heal.TestDisk.
func (d watchedDisk) ReadAt(file *os.File, b []byte, off int64) (int, error) {
	f := d.fill
	n, err := file.ReadAt(b, off)
	if filepath.Ext(file.Name()) == ".blob" {
		f.blobBytes.Add(int64(n))
	} else {
		f.logBytes.Add(int64(n))
	}
	if hook := f.onRead.Load(); hook != nil && strings.HasPrefix(file.Name(), f.dirs[0]) {
		if err := (*hook)(b[:n]); err != nil {
			return 0, err
		}
	}
	return n, err
}

func onFirstFill(t *testing.T, backends int, test func(*testing.T, *firstFill)) {
	onCheckedFiles(t, backends, func(t *testing.T, d *disks) {
		f := &firstFill{disks: d}
		d.cfg.Logger, d.cfg.WriteQuorum = slog.New(slog.NewTextHandler(&f.log, nil)), 1
		for i, b := range d.cfg.Backends {
			d.cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				if peers := openargs.Of(ctx).Peers; peers != nil {
					ctx = openargs.WithPeers(ctx, watchedDisk{peers, f})
				}
				return b.Open(ctx)
			}
		}
		defer func() {
			if t.Failed() {
				t.Log(f.log.String())
			}
		}()
		test(t, f)
	})
}

// firstBlobBytes is the size of the blobs of write.
const firstBlobBytes = 100 + 50<<10 + 1100<<10

// write makes the first backend's files. They have three blobs and pages of 20 kB, and in the middle of those an undo.
func (f *firstFill) write(pages int) {
	ctx := f.t.Context()
	s, err := filestorage.Open(ctx, f.file(0), filestorage.Options{BlobDir: filepath.Join(f.dirs[0], "blobs"), Durability: f.durability})
	wantSame(f.t, "open", err, nil)
	for i, size := range []int{100, 50 << 10, 1100 << 10} {
		storagetest.Transact(f.t, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(ctx, txn, raidstorage.OID(10+i), 0, []byte(blobRecord), strings.NewReader(fmt.Sprintf("photo %d.", i)+strings.Repeat(" ", size-8)))
		})
	}
	for i := range pages {
		tid := storagetest.Commit(f.t, s, map[raidstorage.OID]string{raidstorage.OID(i % 3): storagetest.Pickled(fmt.Sprintf("page %d.%20000s", i, ""))})
		if f.tids = append(f.tids, tid); i == pages/2 {
			storagetest.Transact(f.t, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return txn.(raidstorage.UndoTxn).Undo(ctx, tid) })
		}
	}
	last := make(map[raidstorage.OID]string) // Open validates the index with the last few hundred objects
	for oid := range raidstorage.OID(300) {
		last[100+oid] = storagetest.Pickled("small")
	}
	storagetest.Commit(f.t, s, last)
	wantSame(f.t, "close", errors.Join(s.Close(), os.Remove(f.file(0)+".sums"), os.Remove(f.file(0)+".blobsums")), nil)
}

// start opens the mirror, and waits for all that takes no time.
func (f *firstFill) start() {
	f.m = mirrorfixture.Open(f.t, f.cfg)
	letPass(time.Second) // less than the scrub's delay
}

// misread changes text in the reads for which when is true.
func (f *firstFill) misread(text string, when func() bool) {
	f.onRead.Store(new(func(b []byte) error {
		if at := bytes.Index(b, []byte(text)); at >= 0 && when() {
			b[at]++
		}
		return nil
	}))
}

func (f *firstFill) hasLogged(text string) bool { return strings.Contains(f.log.String(), text) }

func (f *firstFill) wantLogged(text string) {
	f.t.Helper()
	wantSame(f.t, text, f.hasLogged(text), true)
}

// wantScrubbed checks whether a scrub has completed since the last start.
func (f *firstFill) wantScrubbed(want bool) {
	f.t.Helper()
	scrub := f.m.Status().Scrub
	wantSame(f.t, "scrubbed", scrub != nil && scrub.Runs > 0, want)
}

func (f *firstFill) contents(i int) []byte {
	data, err := os.ReadFile(f.file(i))
	wantSame(f.t, "read", err, nil)
	return data
}

func (f *firstFill) isChecked(i int) bool {
	b := f.m.Status().Backends[i]
	return b.Checked != nil && *b.Checked == 1 && b.CheckedBlobs != nil && *b.CheckedBlobs == 1
}

// wantProtected checks that every backend has the right sums for everything, and that they repair a page.
func (f *firstFill) wantProtected() {
	f.t.Helper()
	f.onRead.Store(nil)
	letPass(time.Minute)
	f.wantWarningKinds("")
	r, err := f.m.Verify(f.t.Context(), raidstorage.VerifyOptions{Blobs: true, KeepAll: true})
	if err != nil || r.Findings > 0 || len(r.Backends) != len(f.dirs) {
		f.t.Fatalf("verification: %+v, %v", r, err)
	}
	for i := range f.dirs {
		wantSame(f.t, "checked", f.isChecked(i), true)
	}
	intact := f.contents(0)
	f.corruptFile(0, "page ", 100, "rot")
	_, err = storagetest.Log(f.t.Context(), f.m)
	wantSame(f.t, "read", err, nil)
	wantSame(f.t, "repaired", bytes.Equal(f.contents(0), intact), true)
}

// wantReads checks how often the files of one backend have been read.
func (f *firstFill) wantReads(times int64) {
	f.t.Helper()
	wantSame(f.t, "kB of blobs", f.blobBytes.Load()>>10, times*firstBlobBytes>>10) // a sample reads the small one again
	if got := float64(f.logBytes.Load()) / float64(len(f.contents(0))); got < float64(times) || got > float64(times)+0.5 {
		f.t.Errorf("the log was read %.2f times, want %d", got, times)
	}
}
