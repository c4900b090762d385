package archive_test

import (
	"context"
	"io"
	"iter"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOutageBeforeTheFirstCommitRaisesAnAlert(t *testing.T) {
	withSite(t, func(s *site) {
		ar, _ := s.run()
		s.store.setHook(func(string, string) error { return errStore })
		s.commit(s.db, "first")
		pass(10 * time.Minute)
		s.alerts(ar, archive.AlertLag)
		s.store.setHook(nil)
		pass(time.Minute)
		s.alerts(ar)
	})
}

func TestConsecutiveSyncsListTheLogOnlyHourly(t *testing.T) {
	withSite(t, func(s *site) {
		ar := s.archiver()
		commit := func() error {
			s.commit(s.db, "a")
			return ar.Sync(s.Context(), archive.Source{Storage: s.db, ID: "site"})
		}
		s.ok(commit())
		s.store.setHook(nil)
		for range 3 {
			s.ok(commit())
		}
		s.count("looks at the end of the run", len(s.store.called("list log/"+ar.Status().Run)), 3)
		s.count("listings", len(s.store.called("list log/")), 3)
		s.store.set(s.store.keys("log/")[1], nil)
		pass(time.Hour)
		s.ok(commit())
		s.restores(archive.Target{}, s.db)
		s.ok(s.open().Adopt(s.Context(), "other"))
		s.fails(commit(), archive.ErrForeign, "")
	})
}

// A pack can drop the transactions that follow the last one that it marks as packed.
func TestVerificationAcceptsTransactionsThatAPackHasDropped(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a")
		garbage := storagetest.Commit(s, s.db, map[storage.OID]string{9: storagetest.Pickled("unreachable")})
		s.commit(s.db, "b")
		s.ok(s.sync(s.db, "site"))
		s.pack(s.db, garbage)
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Source: s.db})
		s.ok(err)
	})
}

// Otherwise a restore would end at the base, and expiry would delete the blobs of the log.
func TestLinkToAnUnmountedDiskFailsTheListing(t *testing.T) {
	root := t.TempDir()
	if err := os.Symlink(filepath.Join(root, "unmounted"), filepath.Join(root, "log")); err != nil {
		t.Fatal(err)
	}
	for _, prefix := range []string{"log/", ""} {
		var last error
		for _, last = range archive.Dir(root).List(t.Context(), prefix) {
		}
		if last == nil {
			t.Errorf("the listing of %q is empty, without an error", prefix)
		}
	}
}

// bloblessLog has lost all blobs, and counts the transactions that are read.
type bloblessLog struct {
	storage.Storage
	read int
	all  bool // every record had a blob
}

func (l *bloblessLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range l.Storage.Iterate(ctx, from, through) {
			if l.read++; err != nil {
				yield(nil, err)
				return
			}
			out := *txn
			out.Records = func(yield func(storage.Record, error) bool) {
				for r, err := range txn.Records {
					if r.OpenBlob != nil || l.all {
						r.OpenBlob = func(context.Context) (io.ReadCloser, error) { return nil, &storage.NotFoundError{OID: r.OID} }
					}
					if !yield(r, err) {
						return
					}
				}
			}
			if !yield(&out, nil) {
				return
			}
		}
	}
}

func TestBaseDoesNotScanTheLogForEachMissingBlob(t *testing.T) {
	withSite(t, func(s *site) {
		const n = 100
		var last storage.TID
		for oid := range storage.OID(n) {
			last = storagetest.Commit(s, s.db, map[storage.OID]string{oid: storagetest.Pickled("blob")})
		}
		s.ok(s.db.(storage.Packer).Pack(s.Context(), storage.PackOptions{Through: last}))
		s.commit(s.db, "after the pack")
		source := &bloblessLog{Storage: s.db, all: true}
		if s.ok(s.sync(source, "site")); source.read > 10*n {
			s.Errorf("%d transactions were read for a base of %d", source.read, n)
		}
	})
}
