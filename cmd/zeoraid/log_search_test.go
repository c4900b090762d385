package main

import (
	"context"
	"fmt"
	"iter"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// searchedLog is a served file with 40 transactions, of which number i has i%3+1 records.
type searchedLog struct {
	storage.Storage
	path, address string
	tids          []storage.TID
	searches      atomic.Int64  // iterations from the second transaction; the server has others of its own
	hold          chan struct{} // if not nil, a search waits for it after the ninth transaction
}

func (l *searchedLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	searching := from == l.tids[1]
	if searching {
		l.searches.Add(1)
	}
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range l.Storage.Iterate(ctx, from, through) {
			if searching && err == nil && txn.TID > l.tids[8] && l.hold != nil {
				select {
				case <-l.hold:
				case <-ctx.Done():
					err = ctx.Err()
				}
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

func newSearchedLog(t *testing.T, hold chan struct{}) *searchedLog {
	ctx, l := t.Context(), &searchedLog{path: filepath.Join(t.TempDir(), "Data.fs"), hold: hold}
	file, err := filestorage.Open(ctx, l.path, filestorage.Options{})
	testutil.Must(t, err)
	t.Cleanup(func() { file.Close() })
	l.Storage = file
	for i := range 40 {
		txn, err := file.Begin(ctx, storage.Meta{User: fmt.Appendf(nil, "/acl_users user%d", i%2), Description: fmt.Appendf(nil, "/Page-%d/\xff\nedit", i+1)})
		testutil.Must(t, err)
		for j := range i%3 + 1 {
			testutil.Must(t, txn.Store(ctx, storage.OID(3*i+j), 0, []byte("data")))
		}
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		tid, err := txn.Finish(ctx)
		testutil.Must(t, err)
		l.tids = append(l.tids, tid)
	}
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": l}})
	testutil.Must(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		_ = server.Shutdown(context.Background())
		serving.Wait()
	})
	l.address = listener.Addr().String()
	return l
}

func TestLogLetsTheServerSearchAndPrintsTheSameAsForTheFile(t *testing.T) {
	t.Parallel()
	l := newSearchedLog(t, nil)
	for _, c := range []struct {
		lines int
		flags []string
	}{
		{39, nil},
		{10, []string{"-grep", "page-1", "-json"}},
		{20, []string{"-user", "user1"}},
		{6, []string{"-until", l.tids[6].String()}},
		{0, []string{"-grep", "absent"}},
	} {
		c.flags = append(c.flags, "-since", l.tids[1].String())
		_, want, _ := runContext(t.Context(), append([]string{"log", l.path}, c.flags...)...)
		l.searches.Store(0)
		status, got, errs := runContext(t.Context(), append([]string{"log", l.address}, c.flags...)...)
		if status != exitClean || got != want || strings.Count(got, "\n") != c.lines {
			t.Errorf("%v: status %d, %s\n%s\nwant %d lines:\n%s", c.flags, status, errs, got, c.lines, want)
		}
		if n := l.searches.Load(); n != 1 {
			t.Errorf("%v: the server read its log %d times", c.flags, n)
		}
	}
	_, want, _ := runContext(t.Context(), "log", l.path, "-until", l.tids[6].String())
	if _, got, errs := runContext(t.Context(), "log", l.address, "-storage", "1@"+l.tids[6].String()); got != want {
		t.Errorf("a view: %s\n%s\nwant:\n%s", errs, got, want)
	}
	// The server refuses so long a text, so the client searches as it does with any other server.
	if status, _, errs := runContext(t.Context(), "log", l.address, "-grep", strings.Repeat("x", 5000)); status != exitClean {
		t.Errorf("a long text: status %d, %s", status, errs)
	}
}

// firstWrite closes written when it is first written to.
type firstWrite struct {
	once    sync.Once
	written chan struct{}
}

func (w *firstWrite) Write(p []byte) (int, error) {
	w.once.Do(func() { close(w.written) })
	return len(p), nil
}

func TestLogPrintsAMatchBeforeItReadsOn(t *testing.T) {
	t.Parallel()
	out := &firstWrite{written: make(chan struct{})}
	l := newSearchedLog(t, out.written)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var errs strings.Builder
	if status := run(ctx, []string{"log", l.address, "-grep", "page-9/", "-since", l.tids[1].String()}, out, &errs); status != exitClean {
		t.Errorf("status %d: %s", status, &errs)
	}
}
