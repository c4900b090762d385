//go:build interop

package zeoclient_test

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// This test cancels votes at all moments, including during a blob upload. Python's server
// disconnects on any unexpected message, which would fail the next commit.
func TestCancelledVotesLeaveTheConnectionUsable(t *testing.T) {
	t.Parallel()
	server := startRunzeo(t, testutil.ShortDir(t), 1, "msgpack true")
	s := open(t, server.options(t))
	defer s.Close()
	blob := strings.Repeat("0123456789", 1<<20)
	cancelled := 0
	for n := range 40 {
		txn, err := s.Begin(t.Context(), storage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		if err := storage.StoreBlob(t.Context(), txn, storage.OID(100+n), 0, []byte(blobRecord), strings.NewReader(blob)); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(n)*2*time.Millisecond)
		_, err = txn.Vote(ctx)
		cancel()
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			cancelled++
		case err != nil:
			t.Fatalf("Vote: %v", err)
		}
		if err := txn.Abort(t.Context()); err != nil {
			t.Fatal(err)
		}
		storagetest.Commit(t, s, map[storage.OID]string{1: "x"})
	}
	if cancelled < 2 {
		t.Errorf("%d votes were cancelled", cancelled)
	}
	t.Logf("%d votes were cancelled", cancelled)
}

// length is the record of a BTrees.Length.Length, for which Python's server resolves
// conflicts.
func length(n byte) string {
	return "\x80\x03cBTrees.Length\nLength\n.\x80\x03K" + string(rune(n)) + "."
}

// A store over an outdated revision conflicts even if the server could resolve it, and releases the
// lock.
func TestConflictsThatTheServerWouldResolve(t *testing.T) {
	t.Parallel()
	for name, options := range map[string]string{
		"by the server": "client-conflict-resolution false", "by clients": "client-conflict-resolution true\nmsgpack true",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := startRunzeo(t, testutil.ShortDir(t), 1, options)
			s := open(t, server.options(t))
			defer s.Close()
			for _, record := range []func(byte) string{length, func(n byte) string { return storagetest.Pickled(string(rune(n))) }} {
				first := storagetest.Commit(t, s, map[storage.OID]string{1: record(5)})
				second := storagetest.Commit(t, s, map[storage.OID]string{1: record(6)})
				txn, err := s.Begin(t.Context(), storage.Meta{})
				if err != nil {
					t.Fatal(err)
				}
				if err := txn.Store(t.Context(), 1, first, []byte(record(7))); err != nil {
					t.Fatal(err)
				}
				_, err = txn.Vote(t.Context())
				want := storage.ConflictError{OID: 1, Committed: second, Read: first}
				if got, ok := errors.AsType[*storage.ConflictError](err); !ok || *got != want {
					t.Errorf("Vote returned %v, want %v", err, &want)
				}
				storagetest.Commit(t, s, map[storage.OID]string{2: record(1)})
				if rev, err := s.LoadBefore(t.Context(), 1, storage.MaxTID); err != nil || string(rev.Data) != record(6) || rev.Serial != second {
					t.Errorf("LoadBefore = %q of %v, %v", rev.Data, rev.Serial, err)
				}
			}
		})
	}
}

// A server must accept the same metadata as a file, or they would contradict each other in a
// mirror. It must also be able to return it, or its log would become unreadable.
func TestMetadataOfOtherTypesReachesAPythonServer(t *testing.T) {
	t.Parallel()
	for _, encoding := range []string{"msgpack false", "msgpack true"} {
		server := startRunzeo(t, testutil.ShortDir(t), 1, encoding)
		s := open(t, server.options(t))
		for what, pickled := range map[string]string{
			"set":     "\x80\x03}X\x01\x00\x00\x00scbuiltins\nset\n]K\x01a\x85Rs.",
			"date":    "\x80\x03}X\x01\x00\x00\x00dcdatetime\ndate\nC\x04\x07\xea\x01\x02\x85Rs.",
			"Ordered": "\x80\x03}X\x01\x00\x00\x00occollections\nOrderedDict\n)Rs.",
			"nowhere": "\x80\x03}X\x01\x00\x00\x00ncnowhere\nNothing\n)Rs.",
		} {
			txn, err := s.Begin(t.Context(), storage.Meta{Extension: []byte(pickled)})
			if err != nil {
				t.Fatal(err)
			}
			if err := txn.Store(t.Context(), 1, serialOf(t, s, 1), []byte(storagetest.Pickled(what))); err != nil {
				t.Fatal(err)
			}
			if _, err = txn.Vote(t.Context()); err != nil {
				t.Errorf("%s, %s: the vote returned %v", encoding, what, err)
				continue
			}
			tid, err := txn.Finish(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			for txn, err := range s.Iterate(t.Context(), tid, tid) {
				if err != nil {
					t.Errorf("%s, %s: %v", encoding, what, err)
					break
				}
				if !bytes.Contains(txn.Extension, []byte(what)) {
					t.Errorf("%s, %s: the extension came back as %q", encoding, what, txn.Extension)
				}
			}
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}

// serialOf returns the current serial of an object, 0 if there is none.
func serialOf(t testing.TB, s storage.Storage, oid storage.OID) storage.TID {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if err != nil && storage.Classify(err) != storage.ClassAnswer {
		t.Fatal(err)
	}
	return rev.Serial
}

// The server must not scan its log backward for the original data of each object.
func TestAnUndoCanBeCopiedToAPythonServerWithALongLog(t *testing.T) {
	t.Parallel()
	const transactions, objects, step = 30_000, 400, storage.TID(1 << 32)
	dir := testutil.ShortDir(t)
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "1.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs1")})
	if err != nil {
		t.Fatal(err)
	}
	repeat := func(meta storage.Meta, from storage.TID) func(storage.Txn) error {
		return func(txn storage.Txn) error {
			for oid := range storage.OID(objects) {
				if err := txn.Restore(t.Context(), storage.Record{OID: oid, TID: meta.TID, Data: []byte(storagetest.Pickled("old")), DataTID: from}); err != nil {
					return err
				}
			}
			return nil
		}
	}
	for n := range storage.TID(transactions) {
		meta := storage.Meta{TID: (n + 1) * step, Deferred: true}
		storagetest.Transact(t, s, meta, func(txn storage.Txn) error {
			if n == 0 {
				return repeat(meta, 0)(txn)
			}
			return txn.Restore(t.Context(), storage.Record{OID: storage.OID(objects + n), TID: meta.TID, Data: []byte(storagetest.Pickled("other"))})
		})
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	opts := startRunzeo(t, dir, 1, "").options(t)
	opts.CallTimeout = 5 * time.Second
	client := openClosing(t, opts)
	meta := storage.Meta{TID: (transactions + 1) * step}
	storagetest.Transact(t, client, meta, repeat(meta, step))
}
