package archive_test

import (
	"context"
	"crypto/sha256"
	"io"
	"iter"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// summingMirror is a fickleMirror whose backends can signal damage.
type summingMirror struct {
	*fickleMirror
	beforeOpen func() // may be nil
}

func (m summingMirror) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	if r := loadhint.ReplicaOf(ctx); r != nil {
		r.Unchecked = false
	}
	if m.beforeOpen != nil {
		m.beforeOpen()
	}
	return m.fickleMirror.OpenBlob(ctx, oid, tid)
}

func TestNewBaseChangesABlobOnlyIfAllBackendsAgree(t *testing.T) {
	t.Parallel()
	const marked = "contract" + failsSums
	for name, c := range map[string]struct {
		archived string
		backends []string
		want     string
	}{
		"all have other contents":         {"contract", []string{"new", "new"}, "new"},
		"one has the archived ones":       {"contract", []string{"new", "contract"}, "contract"},
		"one has yet others":              {"contract", []string{"new", "newer"}, "contract"},
		"one fails its sums":              {"contract", []string{"new", "rot" + failsSums}, "contract"},
		"one is unreadable":               {"contract", []string{"new", badSector}, "contract"},
		"the archived ones fail the sums": {"contract", []string{marked, marked}, marked},
		"all refute the mark":             {marked, []string{"contract", "contract"}, "contract"},
		"one confirms the mark":           {marked, []string{"contract", marked}, marked},
		"one cannot refute the mark":      {marked, []string{"contract", badSector}, marked},
		"one differs from the marked":     {marked, []string{"contract", "new"}, marked},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid, m := s.storeBlob("contract"), summingMirror{fickleMirror: newFickleMirror(s.db, s.db)}
				m.setBlobs(c.archived, c.archived)
				s.ok(s.sync(m, "site"))
				m.in("foreign", "foreign").setBlobs(c.backends...)
				s.ok(s.sync(m, "site"))
				if got := s.archivedBlob(tid); got != c.want {
					s.Errorf("the archive has %q, want %q", got, c.want)
				}
			})
		})
	}
}

// archivedBlob returns the blob of a transaction with one record, followed by failsSums if it has the damage mark.
func (s *site) archivedBlob(tid storage.TID) (text string) {
	s.Helper()
	ctx := heal.ForCopy(s.Context())
	p, err := s.open().Resolve(ctx, archive.Target{})
	s.ok(err)
	for txn, err := range p.Iterate(ctx, tid, tid) {
		s.ok(err)
		for r, err := range txn.Records {
			s.ok(err)
			blob, err := r.OpenBlob(ctx)
			s.ok(err)
			data, err := io.ReadAll(blob)
			blob.Close()
			if text = string(data); heal.DamageOf(err) != nil {
				return text + failsSums
			}
			s.ok(err)
		}
	}
	return text
}

func TestOneBadReadNeverReplacesAnArchivedBlob(t *testing.T) {
	t.Parallel()
	for _, bad := range []string{"nXw", "new" + failsSums} {
		for read := range int64(4) { // one of each backend, one for the shape of the difference, and one for the upload
			t.Run(bad, func(t *testing.T) {
				withSite(t, func(s *site) {
					tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
					s.ok(s.sync(m, "site"))
					var reads atomic.Int64
					flaky := summingMirror{m.in("foreign", "foreign"), func() {
						if m.setBlobs("new", "new"); reads.Add(1) == read+1 {
							m.setBlobs(bad, bad)
						}
					}}
					if s.sync(flaky, "site") != nil {
						s.ok(s.sync(flaky, "site"))
					}
					if got := s.archivedBlob(tid); got != "contract" && got != "new" {
						s.Errorf("after bad read %d, the archive has %q", read, got)
					}
				})
			})
		}
	}
}

// A failed download is no comparison. The base would keep the blob from before the restore.
func TestNewBaseFailsIfAChangedBlobCannotBeComparedWithTheArchivedOne(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db, s.db)
		s.ok(s.sync(m, "site"))
		m.in("foreign", "foreign").setBlobs("new", "new")
		s.failRequests("get", "blobs/", errStore)
		s.fails(s.sync(m, "site"), errStore, "")
		s.store.setHook(nil)
		s.ok(s.sync(m, "site"))
		s.restoresBlob(tid, "new")
	})
}

func TestBlobOfABaseVotesOnlyIfAllBackendsHadIt(t *testing.T) {
	t.Parallel()
	for second, want := range map[string]bool{"contract": true, "contrXct": false, badSector: false, "contract" + failsSums: false} {
		t.Run(second, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid, m, ar := s.storeBlob("contract"), newFickleMirror(s.db, s.db), s.archiver()
				m.setBlobs("contract", second)
				s.ok(ar.Sync(s.Context(), m.source()))
				if blobs, err := ar.Blobs(s.Context()); err != nil || blobs.Confirmed(0, tid) != want {
					s.Errorf("the blob should vote: %t (%v)", want, err)
				}
			})
		})
	}
}

func TestListOfBlobsVouchesForNothingAfterARestore(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m, ar := s.storeBlob("contract"), newFickleMirror(s.db, s.db), s.archiver()
		s.ok(ar.Sync(s.Context(), m.source()))
		blobs, err := ar.Blobs(s.Context())
		s.ok(err)
		if m.in("foreign", "foreign"); blobs.Confirmed(0, tid) {
			s.Error("the blob votes")
		}
		_, err = mirrorfixture.ReadBlob(blobs.OpenBlob(heal.WithMode(s.Context(), heal.Strict), 0, tid))
		if !errtype.Is[*storage.CorruptError](err) {
			s.Errorf("a repair reads the blob with the result %v", err)
		}
	})
}

func TestRepairOfTheArchiveKeepsBlobsThatTheSourceHasSpoiled(t *testing.T) {
	t.Parallel()
	check := func(s *site, m *fickleMirror, tid storage.TID, want string) {
		m.setBlobs(strings.ToUpper(want))
		s.ok(s.sync(m, "site"))
		db, err := s.restore(archive.Target{})
		s.ok(err)
		if got, err := mirrorfixture.ReadBlob(db.(storage.BlobLoader).OpenBlob(s.Context(), 1, tid)); got != want {
			s.Errorf("the restored blob is %q (%v), want %q", got, err, want)
		}
	}
	t.Run("after a gap in the log", func(t *testing.T) {
		withSite(t, func(s *site) {
			tids := s.threeSegments()
			s.store.set(s.store.keys("log/")[0], nil)
			check(s, newFickleMirror(s.db), tids[2], "blob c")
		})
	})
	t.Run("in an unreadable segment, and the base of another timeline", func(t *testing.T) {
		withSite(t, func(s *site) {
			tids := s.threeSegments()
			other := s.clone(tids[1])
			s.commit(other, "another timeline")
			s.ok(s.sync(other, "site"))
			s.ok(s.sync(s.db, "site"))
			s.store.set(s.store.keys("log/")[0], []byte("junk"))
			check(s, newFickleMirror(s.db), tids[0], "blob a")
		})
	})
	t.Run("in an unreadable part", func(t *testing.T) {
		withSuperseded(t, func(s *superseded) {
			s.store.set(s.newPart, []byte("junk"))
			check(s.site, s.mirror, s.last, "new blob")
		})
	})
}

func TestCorruptBlobStaysIfTheSourceCannotReplaceIt(t *testing.T) {
	withSuperseded(t, func(s *superseded) {
		s.cfg.Retention = day
		s.forgetVerification()
		s.store.corrupt(s.newBlob)
		s.mirror.setBlobs(lostBlob)
		s.failPart(0, errStore)
		ar, _ := s.start(s.mirror.source())
		s.count("corrupt blobs", len(s.store.keys(s.newBlob)), 1)
		if damage := s.timelines()[0].Damage; !strings.Contains(damage, s.newBlob) {
			s.Errorf("recorded damage = %q; status: %+v", damage, ar.Status())
		}
	})
}

// brokenBlobs is a source in whose log each blob fails, either when it is opened or after its first bytes.
type brokenBlobs struct {
	storage.Storage
	atOpen bool
}

func (b brokenBlobs) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	open := func(context.Context) (io.ReadCloser, error) {
		if b.atOpen {
			return nil, syscall.ECONNRESET
		}
		return io.NopCloser(io.MultiReader(strings.NewReader("con"), readers.Failed{Err: syscall.ECONNRESET})), nil
	}
	return func(yield func(*storage.Transaction, error) bool) {
		b.Storage.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			return yield(&storage.Transaction{Meta: txn.Meta, Records: func(yield func(storage.Record, error) bool) {
				txn.Records(func(r storage.Record, err error) bool {
					if r.OpenBlob != nil {
						r.OpenBlob = open
					}
					return yield(r, err)
				})
			}}, err)
		})
	}
}

func TestBlobWhoseReadFailsIsArchivedNeitherCutNorAsLost(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ inLog, atOpen bool }{
		"base, read": {}, "base, open": {atOpen: true}, "log, read": {inLog: true}, "log, open": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				if s.commit(s.db, "first"); c.inLog {
					s.ok(s.sync(s.db, "site"))
				}
				s.commit(s.db, "second", "contract")
				s.fails(s.sync(brokenBlobs{s.db, c.atOpen}, "site"), syscall.ECONNRESET, "")
				s.ok(s.sync(s.db, "site"))
				s.restores(archive.Target{}, s.db)
			})
		})
	}
}

func TestSegmentIsNotStoredWithoutItsBlob(t *testing.T) {
	withSite(t, func(s *site) {
		before := s.clone(s.commit(s.db, "first"))
		s.ok(s.sync(s.db, "site"))
		s.commit(s.db, "second", "contract")
		s.failRequests("put", "blobs/", errStore)
		s.fails(s.sync(s.db, "site"), errStore, "")
		s.restores(archive.Target{}, before)
	})
}

func TestCorruptEarlierBlobIsNotTakenIntoANewBase(t *testing.T) {
	withSite(t, func(s *site) {
		tid, m := s.storeBlob("contract"), newFickleMirror(s.db)
		s.store.corrupt(s.added("blobs/", m))
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
		s.fails(err, archive.ErrDamaged, "")
		s.cfg.NoExpire = true // so that the corrupt object stays
		m.setBlobs(lostBlob)
		pass(time.Minute)
		s.ok(s.sync(m, "site"))
		m.setBlobs("contract")
		pass(time.Minute)
		s.ok(s.sync(m.in("restored", ""), "site"))
		s.restoresBlob(tid, "contract")
	})
}

func TestAcceptanceFailsUnlessTheLatestStateHasIt(t *testing.T) {
	t.Parallel()
	for name, obstacle := range map[string]func(*site, *fickleMirror){
		"another server has started": func(s *site, m *fickleMirror) { s.ok(s.sync(m, "site")) },
		"the blob is gone":           func(_ *site, m *fickleMirror) { m.setBlobs(lostBlob) },
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tid, m := s.storeBlob("contract"), newFickleMirror(s.db)
				ar, _ := s.start(m.source())
				blobs, err := ar.Blobs(s.Context())
				s.ok(err)
				m.setBlobs("redacted")
				obstacle(s, m)
				accepted := blobaccept.Blob{TID: uint64(tid), SHA256: sha256.Sum256([]byte("redacted"))}
				if blobaccept.FuncOf(blobs)(s.Context(), []blobaccept.Blob{accepted}) == nil {
					s.Error("the acceptance succeeds")
				}
			})
		})
	}
}
