package s3_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestWriteOnceBucketConfirmsOnlyTheSameContents(t *testing.T) {
	t.Parallel()
	for status, size := range map[int]int64{403: 10, 409: twoParts, 412: 1} {
		withBucket(t, fmt.Sprint(status), func(t *testing.T, b *bucket) {
			lost := 0
			b.writeOnce, b.loses = status, func(*http.Request) bool {
				lost += len(b.objects)
				return lost == 1
			}
			s, data := b.open(t), make([]byte, size)
			for _, when := range []string{"with a lost reply", "of an existing object"} {
				if err := s.Put(t.Context(), "a", bytes.NewReader(data), size); !errors.Is(err, fs.ErrExist) {
					t.Errorf("Put %s = %v", when, err)
				}
			}
			data[size-1]++
			expectFailure(t, "other contents", s.Put(t.Context(), "a", bytes.NewReader(data), size), "Locked")
		})
	}
}

// TestWriteOnceHistories backs up to a bucket that neither replaces nor deletes objects, limits requests
// and loses replies. Servers stop, are killed after any write, and overlap with their successors. Packs
// overtake the archive, so that bases are interrupted too.
func TestWriteOnceHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_ARCHIVE_HISTORIES", seeded.Size(1, 3))
	for seed := first; seed < first+count; seed++ {
		withBucket(t, fmt.Sprint("seed ", seed), func(t *testing.T, b *bucket) { newHistory(t, b, seed).play() })
	}
}

type history struct {
	*testing.T
	bucket *bucket
	rand   *rand.Rand
	opts   archive.Options
	db     *memstorage.Storage
	last   storage.TID
	term   uint64
	server *archive.Archiver
	stop   func()
	writes int // until the server is cut off; unlimited if negative; guarded by the bucket
}

func newHistory(t *testing.T, b *bucket, seed uint64) *history {
	h := &history{T: t, bucket: b, rand: rand.New(rand.NewPCG(seed, 1)), db: memstorage.New("db"), writes: -1}
	t.Cleanup(func() { h.db.Close() })
	if h.opts.TempDir = t.TempDir(); seed%3 == 0 {
		key, _, err := archive.GenerateKey()
		testutil.Must(t, err)
		h.opts.Key = key
	}
	faults, limit := rand.New(rand.NewPCG(seed, 2)), &quota{requests: 10, period: time.Second, status: 503}
	b.writeOnce = []int{403, 409}[seed%2]
	b.intercept = func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodDelete {
			t.Errorf("the server deletes %s", r.URL.Path)
		}
		if h.writes == 0 {
			return refuse(w, 502, "BadGateway")
		}
		return limit.intercept(w, r)
	}
	written := map[string]bool{}
	b.loses = func(r *http.Request) bool {
		if r.Method != http.MethodPut || written[r.URL.Path] {
			return false
		}
		written[r.URL.Path] = true
		h.writes--
		return faults.IntN(3) == 0
	}
	return h
}

func (h *history) commit() {
	ctx := h.Context()
	h.last = storagetest.Transact(h, h.db, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(ctx, txn, 0, h.last, []byte(storagetest.Pickled("blob")), strings.NewReader(fmt.Sprint(h.rand.IntN(5))))
	})
}

func (h *history) start() {
	server, err := archive.NewArchiver(h.bucket.open(h.T), archive.Config{Options: h.opts, NoExpire: true})
	testutil.Must(h.T, err)
	h.term++
	source := archive.Source{Storage: h.db, ID: "site", Term: h.term}
	ctx, cancel := context.WithCancel(h.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = server.Run(ctx, source) }) // the next run uploads the rest
	h.server, h.stop = server, func() {
		cancel()
		running.Wait()
	}
	h.Cleanup(h.stop)
}

// interrupt starts a server, which loses the store after a few writes and may then be killed.
func (h *history) interrupt() {
	h.bucket.with(func() { h.writes = 1 + h.rand.IntN(7) })
	h.start()
	pass(20 * time.Second)
	if killed := h.rand.IntN(2) == 0; killed {
		h.bucket.with(func() { h.writes = 0 })
		h.stop()
		defer h.start()
	}
	h.bucket.with(func() { h.writes = -1 })
}

// settle waits until the backup is current, verified and without a warning.
func (h *history) settle() {
	for end := time.Now().Add(10 * time.Minute); ; pass(time.Second) {
		status := h.server.Status()
		current := status.Archived == h.last && !status.Verified.IsZero()
		if current && len(status.Alerts) == 0 && status.LastError == "" {
			return
		}
		if time.Now().After(end) {
			h.Fatalf("the last transaction is %v, and the status is %+v", h.last, status)
		}
	}
}

func (h *history) play() {
	a, err := archive.Init(h.Context(), h.bucket.open(h.T), h.opts)
	testutil.Must(h.T, err)
	h.commit()
	h.interrupt()
	for range 4 {
		h.settle()
		stopPrevious := h.stop
		if failover := h.rand.IntN(3) == 0; !failover {
			stopPrevious()
		}
		h.commit()
		if h.rand.IntN(2) == 0 {
			testutil.Must(h.T, h.db.Pack(h.Context(), storage.PackOptions{Through: h.last}))
		}
		h.interrupt()
		stopPrevious()
		h.commit()
	}
	h.settle()
	h.stop()
	report, err := a.Verify(h.Context(), archive.VerifyOptions{Full: true, Source: h.db})
	if err != nil || report.TID != h.last {
		h.Errorf("the last transaction is %v, and Verify = %+v, %v", h.last, report, err)
	}
}
