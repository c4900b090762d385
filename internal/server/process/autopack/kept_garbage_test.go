package autopack_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestTheStatusNamesTheReferenceForWhichGarbageStays(t *testing.T) {
	t.Parallel()
	const referenceToFiles = "\x80\x03cm\nC\n.\x80\x03](U\x01nU\x05filesC\x08\x00\x00\x00\x00\x00\x00\x00\x01\x86eQ."
	synctest.Test(t, func(t *testing.T) {
		s, set := &site{t: t}, siblings.NewSet()
		set.Of("main").Configure(siblings.Options{HeedsElsewhere: true})
		cfg := raidstorage.Config{Membership: &s.MemoryRegister, Backends: []storage.Backend{
			{Name: "a", Open: func(context.Context) (storage.Storage, error) { return memstorage.New("a"), nil }},
		}}
		siblings.Configure(&cfg, set.Of("main"))
		m, err := raidstorage.Open(t.Context(), cfg)
		s.must(err)
		set.Opened(map[string]storage.Storage{"main": m})
		storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled(""), 1: referenceToFiles})
		scheduler, err := autopack.New(autopack.Config{Mirror: m, Schedule: s.schedule("daily 03:00 UTC"), Clock: time.Now})
		s.must(err)
		defer func() { s.must(errors.Join(scheduler.Close(), m.Close())) }()

		time.Sleep(4 * time.Hour)
		if last := scheduler.Status().Last; last == nil || !strings.Contains(last.Reason, "removed no garbage, because storage files") {
			t.Errorf("the last run is %+v", last)
		}
		set.Of("main").Configure(siblings.Options{}) // the mirror stays idle
		time.Sleep(24 * time.Hour)
		if _, err := storage.Load(t.Context(), m, 1); err == nil || scheduler.Status().Last.Reason != "" {
			t.Errorf("with pack-gc true, loading the garbage returns %v after the run %+v", err, scheduler.Status().Last)
		}
	})
}
