package siblings_test

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// slowLogs makes each iteration take longer than Timeouts.Pack of hurried, but not long enough for a fault.
func (db *database) slowLogs() {
	for _, b := range db.Config.Backends {
		db.Backend(b.Name).Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Delay: 3 * time.Second})
	}
}

func hurried(db *database) { db.Config.Timeouts.Pack = 2 * time.Second }

func (db *database) wantFailedPack(left ...storage.OID) {
	db.T.Helper()
	if db.pack() == nil {
		db.T.Error("the pack has succeeded")
	}
	db.want(left...)
}

func TestAPackFailsIfItCannotReadTheLatestReferences(t *testing.T) {
	simulateWith(t, hurried, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		a.before(storagetest.CallStagePack, func() {
			b.put(objects{0: far(1)})
			b.slowLogs()
		})
		a.wantFailedPack(1)
	})
}

func TestAPackFailsIfItCannotFollowAnUndoAtItsCut(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallRelinked, storagetest.CallFindGarbage} {
		t.Run(string(call), func(t *testing.T) {
			staged := call == storagetest.CallRelinked
			simulateWith(t, func(db *database) {
				if hurried(db); !staged {
					db.findWith(func(found []storage.OID) []storage.OID { return found })
				}
			}, func(s *site, a, b *database) {
				a.put(objects{0: far(1), 1: near()})
				b.put(objects{1: far(1)})
				s.must(b.pack())
				deletion := a.put(objects{0: near()})
				undo := func() { a.undo(deletion); a.slowLogs() }
				if staged {
					a.before(call, undo)
				} else {
					b.before(storagetest.CallFindGarbage, func() { a.before(call, undo) })
				}
				a.wantFailedPack(1)
			})
		})
	}
}

// filteredFinder is a backend that cannot prepare a pack, and whose garbage passes through a function.
type filteredFinder struct {
	*storagetest.FaultyStorage
	filter func([]storage.OID) []storage.OID
}

func (s filteredFinder) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.StagedPacker]() && s.FaultyStorage.Supports(capability)
}

func (s filteredFinder) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	found, err := s.FaultyStorage.FindGarbage(ctx, through, decide)
	return s.filter(found), err
}

func (db *database) findWith(filter func([]storage.OID) []storage.OID) {
	for i, b := range db.Config.Backends {
		db.Config.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) {
			s, err := b.Open(ctx)
			return filteredFinder{s.(*storagetest.FaultyStorage), filter}, err
		}
	}
}

// The first finder may have been another backend, which an earlier pack has left without that garbage.
func TestGarbageThatAppearsOnlyAtTheCutStays(t *testing.T) {
	simulateWith(t, func(db *database) {
		searches := 0
		db.findWith(func(found []storage.OID) []storage.OID {
			if searches++; searches == 1 {
				return nil
			}
			return found
		})
	}, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		b.put(objects{0: far(1)})
		s.must(a.pack())
		a.want(1)
	})
}

// The mirror has packed only b1. That b1 lacks the item must not count as evidence that it is garbage.
func TestAMovedItemStaysIfAnExternalPackHasRemovedItsOtherCopy(t *testing.T) {
	for _, b1 := range []string{"readable", "unreadable"} {
		t.Run(b1, func(t *testing.T) {
			simulate(t, func(s *site, a, b *database) {
				a.put(objects{0: near(1), 1: near()})
				a.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Times: 1})
				if a.pack() == nil {
					s.Fatal("the pack has not failed")
				}
				b.put(objects{0: far(1)})
				moved := a.put(objects{0: near()})
				s.must(a.Disks[0].Another("operator").Pack(s.Context(), storage.PackOptions{Through: moved, GC: true}))
				if b1 == "unreadable" {
					a.before(storagetest.CallFindGarbage, func() { a.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate}) })
				}
				_ = a.pack() // it reports what b1 lacks
				mirrorfixture.WantData(s.T, a.Disks[1], 1, near())
			})
		})
	}
}

// Only that reference shows that the declaration is wrong (rule K20).
func TestAPackWaitsForTheFirstReferenceUnderAName(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		s.declare("main=b else=c")
		second := moved(a, b)
		wait := a.startPack()
		_, err := second.Finish(s.Context())
		s.must(errors.Join(err, wait()))
		a.want(1)
	})
}

func TestAnUnreadableMovedItemKeepsAllGarbageEvenIfSiblingsMayBeSkipped(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		siblings.Configured(&a.Config).SkipUnreadable(true)
		a.put(objects{1: strings.TrimSuffix(near(2), "."), 2: near()})
		b.put(objects{0: far(1)})
		s.must(a.pack())
		a.want(1, 2)
	})
}

// The item is garbage in its own database, but the pack keeps it, and follows its references (rule K22).
func TestBackendsThatDifferInAMovedItemAreNotPacked(t *testing.T) {
	simulateWith(t, func(db *database) {
		for i, disk := range db.Disks {
			for oid := storage.OID(1); db.name == "a" && oid <= 2; oid++ {
				record := near()
				if oid == 1 && i == 1 { // the other backend has lost the reference
					record = near(2)
				}
				storagetest.Transact(db.T, disk, storage.Meta{TID: storage.TID(oid)}, func(txn storage.Txn) error {
					return txn.Store(db.T.Context(), oid, 0, []byte(record))
				})
			}
		}
	}, func(s *site, a, b *database) {
		b.put(objects{0: far(1)})
		a.wantFailedPack(1, 2)
	})
}
