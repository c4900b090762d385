package storagetest_test

import (
	"context"
	"errors"
	"io"
	"iter"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// defect is a storage that breaks one rule, and the subjects whose cases must
// notice it.
type defect struct {
	name   string
	broken func() *broken
	fails  []string
}

// txnDefect is a storage whose transactions are changed by change.
func txnDefect(change func(s *broken, t *brokenTxn)) func() *broken {
	return func() *broken { return &broken{txn: change} }
}

func metaDefect(change func(*storage.Meta)) func() *broken {
	return func() *broken {
		return &broken{begin: func(m storage.Meta) storage.Meta { change(&m); return m }}
	}
}

func readDefects() []defect {
	return []defect{
		{"LoadBefore takes its bound as inclusive", func() *broken {
			return &broken{load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
				return s.Storage.LoadBefore(ctx, oid, min(before, storage.MaxTID-1)+1)
			}}
		}, []string{"read", "undo", "restore"}},
		{"LoadBefore forgets that the object came later", func() *broken {
			return &broken{load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
				rev, err := s.Storage.LoadBefore(ctx, oid, before)
				if e, ok := errors.AsType[*storage.NotFoundError](err); ok {
					err = &storage.NotFoundError{OID: e.OID}
				}
				return rev, err
			}}
		}, []string{"read"}},
		{"LoadBefore forgets the next revision", func() *broken {
			return &broken{load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
				rev, err := s.Storage.LoadBefore(ctx, oid, before)
				rev.Next = 0
				return rev, err
			}}
		}, []string{"read", "concurrency"}},
		{"the last transaction is seen in part", func() *broken {
			return &broken{load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
				rev, err := s.Storage.LoadBefore(ctx, oid, before)
				if older, e := s.Storage.LoadBefore(ctx, oid, rev.Serial); oid == 11 && err == nil && e == nil {
					return older, nil
				}
				return rev, err
			}}
		}, []string{"concurrency"}},
		{"LoadBefore uses its buffer again", func() *broken {
			return &broken{load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
				rev, err := s.Storage.LoadBefore(ctx, oid, before)
				if strings.HasPrefix(string(rev.Data), "object ") { // other objects are loaded concurrently
					s.buffer = append(s.buffer[:0], rev.Data...)
					rev.Data = s.buffer
				}
				return rev, err
			}}
		}, []string{"read"}},
		{"new oids start at 1", func() *broken {
			return &broken{newOIDs: func(s *broken, ctx context.Context, n int) ([]storage.OID, error) {
				if _, err := s.Storage.NewOIDs(ctx, n); err != nil {
					return nil, err
				}
				s.mu.Lock()
				defer s.mu.Unlock()
				var oids []storage.OID
				for range n {
					s.lastID++
					oids = append(oids, s.lastID)
				}
				return oids, nil
			}}
		}, []string{"oids", "reopen", "garbage collection"}},
		{"Iterate takes through as exclusive", func() *broken {
			return &broken{iterate: func(s *broken, ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
				return s.Storage.Iterate(ctx, from, max(through, 1)-1)
			}}
		}, []string{"iterate"}},
	}
}

func commitDefects() []defect {
	return []defect{
		{"conflicts are forgotten", txnDefect(func(s *broken, t *brokenTxn) {
			t.store = func(ctx context.Context, oid storage.OID, _ storage.TID, data []byte) error {
				rev, _ := s.Storage.LoadBefore(ctx, oid, storage.MaxTID)
				return t.fullTxn.Store(ctx, oid, rev.Serial, data)
			}
		}), []string{"conflict"}},
		{"dependencies are forgotten", txnDefect(func(_ *broken, t *brokenTxn) {
			t.check = func(context.Context, storage.OID, storage.TID) error { return nil }
		}), []string{"conflict", "transaction state"}},
		{"a tid is allocated twice", txnDefect(func(_ *broken, t *brokenTxn) {
			t.finish = func(ctx context.Context) (storage.TID, error) {
				_, err := t.fullTxn.Finish(ctx)
				return t.voted.Last, err
			}
		}), []string{"tids", "commit lock"}},
		{"changes are visible after the vote", func() *broken {
			return &broken{
				txn: func(s *broken, t *brokenTxn) {
					t.store = func(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
						s.mu.Lock()
						defer s.mu.Unlock()
						s.early[oid] = data
						return t.fullTxn.Store(ctx, oid, serial, data)
					}
				},
				load: func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
					rev, err := s.Storage.LoadBefore(ctx, oid, before)
					s.mu.Lock()
					defer s.mu.Unlock()
					if data, ok := s.early[oid]; ok && before == storage.MaxTID && err == nil {
						rev.Data = data
					}
					return rev, err
				},
			}
		}, []string{"commit", "conflict"}},
		{"finish does nothing", txnDefect(func(_ *broken, t *brokenTxn) {
			t.finish = func(ctx context.Context) (storage.TID, error) {
				return t.voted.Last + 1, t.fullTxn.Abort(ctx)
			}
		}), []string{"commit", "read"}},
		{"a failed vote keeps the lock", txnDefect(func(s *broken, t *brokenTxn) {
			t.vote = func(ctx context.Context) (storage.Vote, error) {
				vote, err := t.fullTxn.Vote(ctx)
				if err != nil && ctx.Err() == nil {
					if holder, e := s.Storage.Begin(ctx, storage.Meta{}); e == nil {
						_, _ = holder.Vote(ctx)
					}
				}
				return vote, err
			}
		}), []string{"conflict", "commit lock", "undo", "tids"}},
		{"a waiting vote ignores its context", txnDefect(func(_ *broken, t *brokenTxn) {
			t.vote = func(ctx context.Context) (storage.Vote, error) {
				if err := ctx.Err(); err != nil {
					return storage.Vote{}, err // else other cases would wait for ever
				}
				return t.fullTxn.Vote(context.WithoutCancel(ctx))
			}
		}), []string{"commit lock"}},
		{"a transaction ends with the context of its vote", txnDefect(func(_ *broken, t *brokenTxn) {
			voting := context.Background()
			t.vote = func(ctx context.Context) (storage.Vote, error) {
				vote, err := t.fullTxn.Vote(ctx)
				if err == nil {
					voting = ctx
				}
				return vote, err
			}
			t.finish = func(ctx context.Context) (storage.TID, error) {
				if err := voting.Err(); err != nil {
					return 0, errors.Join(err, t.fullTxn.Abort(ctx))
				}
				return t.fullTxn.Finish(ctx)
			}
		}), []string{"context"}},
		{"a started finish is canceled with its context", txnDefect(func(_ *broken, t *brokenTxn) {
			t.start = func(context.Context) (func(context.Context) error, error) {
				return func(ctx context.Context) error {
					if err := ctx.Err(); err != nil {
						return errors.Join(err, t.fullTxn.Abort(ctx))
					}
					_, err := t.fullTxn.Finish(ctx)
					return err
				}, nil
			}
		}), []string{"started finishes"}},
		{"abort under an ended context keeps the lock", txnDefect(func(_ *broken, t *brokenTxn) {
			t.abort = func(ctx context.Context) error {
				if err := ctx.Err(); err != nil {
					return err
				}
				return t.fullTxn.Abort(ctx)
			}
		}), []string{"commit"}},
		{"the vote returns a wrong last tid", txnDefect(func(_ *broken, t *brokenTxn) {
			t.vote = func(ctx context.Context) (storage.Vote, error) {
				vote, err := t.fullTxn.Vote(ctx)
				vote.Last++
				return vote, err
			}
		}), []string{"commit lock"}},
		{"the vote does not report the objects that an undo changed", txnDefect(func(_ *broken, t *brokenTxn) {
			t.vote = func(ctx context.Context) (storage.Vote, error) {
				vote, err := t.fullTxn.Vote(ctx)
				vote.Changed = nil
				return vote, err
			}
		}), []string{"undo"}},
		{"restored records lose their back pointers", txnDefect(func(_ *broken, t *brokenTxn) {
			t.restore = func(ctx context.Context, rec storage.Record) error {
				rec.DataTID = 0
				return t.fullTxn.Restore(ctx, rec)
			}
		}), []string{"restore"}},
		{"restored records lose their blobs", txnDefect(func(_ *broken, t *brokenTxn) {
			t.restore = func(ctx context.Context, rec storage.Record) error {
				rec.OpenBlob = nil
				return t.fullTxn.Restore(ctx, rec)
			}
		}), []string{"blobs"}},
		{"the extension is lost", metaDefect(func(m *storage.Meta) { m.Extension = nil }), []string{"metadata", "restore", "undo log"}},
		{"the status is lost", metaDefect(func(m *storage.Meta) { m.Status = 0 }), []string{"metadata", "restore", "undo"}},
		{"given tids are ignored", metaDefect(func(m *storage.Meta) { m.TID = 0 }), []string{"tids", "restore"}},
		{"too long metadata is cut", metaDefect(func(m *storage.Meta) {
			m.User = m.User[:min(len(m.User), storage.MaxMetaBytes)]
		}), []string{"metadata"}},
	}
}

func optionalDefects() []defect {
	return []defect{
		{"a capability is lost", func() *broken {
			return &broken{lacks: reflect.TypeFor[storage.Sizer]()}
		}, []string{"capabilities", "size"}},
		{"pre-validation accepts votes that fail", func() *broken {
			return &broken{acceptsAll: true}
		}, []string{"pre-validated votes"}},
		{"Close does not close", func() *broken {
			return &broken{close: func(*broken) error { return nil }}
		}, []string{"close"}},
		{"Close cannot be called again", func() *broken {
			return &broken{close: func(s *broken) error {
				if _, err := s.LastTID(context.Background()); err != nil {
					return err
				}
				return s.Storage.Close()
			}}
		}, []string{"close"}},
		{"a restart loses the last transaction", func() *broken {
			return &broken{close: func(s *broken) error {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second) // the lock may be held
				defer cancel()
				if last, err := s.LastTID(ctx); err == nil && last > 0 {
					_ = s.Storage.TruncateAfter(ctx, last-1, last)
				}
				return s.Storage.Close()
			}}
		}, []string{"reopen"}},
		{"truncation does not compare", func() *broken {
			return &broken{truncate: func(s *broken, ctx context.Context, tid, _ storage.TID) error {
				last, err := s.LastTID(ctx)
				if err != nil {
					return err
				}
				return s.Storage.TruncateAfter(ctx, tid, last)
			}}
		}, []string{"truncate"}},
		{"the undo log is in reverse order", func() *broken {
			return &broken{undoLog: func(s *broken, ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
				infos, err := s.Storage.UndoLog(ctx, skip, limit, match)
				slices.Reverse(infos)
				return infos, err
			}}
		}, []string{"undo log"}},
		{"pack drops too much", func() *broken {
			return &broken{pack: func(s *broken, ctx context.Context, opts storage.PackOptions) error {
				if last, err := s.LastTID(ctx); err == nil && last > 0 {
					opts.Through = last
				}
				return s.Storage.Pack(ctx, opts)
			}}
		}, []string{"pack", "garbage collection"}},
		{"pack collects no garbage", func() *broken {
			return &broken{pack: func(s *broken, ctx context.Context, opts storage.PackOptions) error {
				opts.GC = false
				return s.Storage.Pack(ctx, opts)
			}}
		}, []string{"garbage collection"}},
		{"blobs lose their last byte", func() *broken {
			return &broken{blob: func(r io.ReadCloser) io.ReadCloser {
				data, _ := io.ReadAll(r)
				return io.NopCloser(strings.NewReader(string(data[:max(len(data), 1)-1])))
			}}
		}, []string{"blobs"}},
		{"invalidations leave objects out", func() *broken {
			return &broken{notify: func(inv storage.Invalidation) storage.Invalidation {
				inv.OIDs = inv.OIDs[:max(len(inv.OIDs), 1)-1]
				return inv
			}}
		}, []string{"notify"}},
	}
}

// failedSubjects runs the cases of the given subjects concurrently, or all cases
// if there is none, and returns the failures by subject.
func failedSubjects(t *testing.T, f storagetest.Fixture, subjects ...string) map[string][]string {
	var (
		mu     sync.Mutex
		failed = map[string][]string{}
		wg     sync.WaitGroup
	)
	for _, c := range f.Cases() {
		if len(subjects) > 0 && !slices.Contains(subjects, c.Subject) {
			continue
		}
		wg.Go(func() {
			for _, failure := range runCase(t, c) {
				mu.Lock()
				failed[c.Subject] = append(failed[c.Subject], c.Name+": "+failure)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return failed
}

func TestTheSuiteNoticesDefects(t *testing.T) {
	t.Parallel()
	for _, d := range slices.Concat(readDefects(), commitDefects(), optionalDefects()) {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			failed := failedSubjects(t, brokenFixture(d.broken, 2*time.Second), d.fails...)
			for _, subject := range d.fails {
				if len(failed[subject]) == 0 {
					t.Errorf("no case about %q failed", subject)
				}
			}
		})
	}
}

func TestSuitePassesAWrapperWithoutDefects(t *testing.T) {
	t.Parallel()
	failed := failedSubjects(t, brokenFixture(func() *broken { return &broken{} }, 0))
	for subject, failures := range failed {
		t.Errorf("%s: %s", subject, strings.Join(failures, "\n"))
	}
}
