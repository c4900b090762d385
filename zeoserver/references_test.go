package zeoserver_test

import (
	"bytes"
	"compress/zlib"
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// The objects of a linkedSite.
const (
	pageOID = iota + 1
	otherPageOID
	brokenPageOID // refers to lostOID
	folderOID     // refers to imageOID, until that is removed
	imageOID
	lostOID // has never existed
	unusedOID
)

func linking(refs ...storage.OID) string { return storagetest.Pickled("", refs...) }

// linkedSite is a served mirror from which a restore or a pack can remove an image.
type linkedSite struct {
	storage.Forwarder // the mirror
	t                 *testing.T
	world             *mirrorfixture.World
	mirror            *raidstorage.Mirror
	server            *server
	created, uploaded storage.TID // the site without and with the image
	loads             atomic.Int64
	elapsed           atomic.Int64
	onBegin           atomic.Pointer[func()] // runs once
}

func newLinkedSite(t *testing.T) *linkedSite {
	s := &linkedSite{t: t, world: mirrorfixture.NewWorld(t, 2)}
	s.world.Config.Clock = func() time.Time { return time.Now().Add(time.Duration(s.elapsed.Load())) }
	s.start()
	c := s.server.connect(t)
	s.created = c.commit(write{0, 0, linking(pageOID, otherPageOID, brokenPageOID, folderOID)}, write{pageOID, 0, linking()},
		write{otherPageOID, 0, linking()}, write{brokenPageOID, 0, linking()}, write{folderOID, 0, linking()})
	s.uploaded = c.commit(write{folderOID, s.created, linking(imageOID)}, write{imageOID, 0, linking()})
	return s
}

func (s *linkedSite) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	s.loads.Add(1)
	return s.Inner.LoadBefore(ctx, oid, before)
}

func (s *linkedSite) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if f := s.onBegin.Swap(nil); f != nil {
		(*f)()
	}
	return s.Inner.Begin(ctx, meta)
}

func (s *linkedSite) start(force ...string) {
	s.world.Config.Force = force
	s.mirror = s.world.Start()
	s.Inner = s.mirror
	s.server = serve(s.t, serving(s))
}

func (s *linkedSite) stop() {
	s.server.Close()
	s.mirror.Close()
}

func (s *linkedSite) restart() {
	s.stop()
	s.start()
}

// restore returns the site to the state after to.
func (s *linkedSite) restore(to storage.TID) {
	last := s.last()
	s.stop()
	for _, disk := range s.world.Disks {
		if err := disk.TruncateAfter(s.t.Context(), to, last); err != nil {
			s.t.Fatal(err)
		}
	}
	s.start("b1", "b2")
}

func (s *linkedSite) unlinkImage() {
	s.server.connect(s.t).commit(write{folderOID, s.uploaded, linking()})
}

func (s *linkedSite) pack() {
	if err := s.mirror.Pack(s.t.Context(), storage.PackOptions{Through: s.last(), GC: true}); err != nil {
		s.t.Error(err)
	}
}

func (s *linkedSite) last() storage.TID {
	last, _ := s.mirror.LastTID(s.t.Context())
	return last
}

func (s *linkedSite) serial(oid storage.OID) storage.TID { return s.world.Serial(s.mirror, oid) }

// refuses fails the test unless a new client gets a read conflict on want.
func (s *linkedSite) refuses(want storage.OID, writes ...write) {
	s.t.Helper()
	c := s.server.connect(s.t)
	c.stage(1, writes...)
	if conflict, _ := c.fails(zeowire.ClassReadConflict, "vote", number(1)).Conflict(); conflict.OID != want {
		s.t.Errorf("the conflict names object %v, want %v", conflict.OID, want)
	}
}

// Without rule C10: A request links an image into an old page, and a restore removes the image. The page has not
// changed, so the commit succeeds, and the page raises POSKeyError from then on.
func TestReferenceToARemovedObjectIsRefused(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*linkedSite){
		"restore":              func(s *linkedSite) { s.restore(s.created) },
		"restore and restarts": func(s *linkedSite) { s.restore(s.created); s.restart(); s.restart() },
		"pack":                 func(s *linkedSite) { s.unlinkImage(); s.pack() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newLinkedSite(t)
			remove(s)
			var compressed bytes.Buffer
			z := zlib.NewWriter(&compressed)
			z.Write([]byte(linking(imageOID)))
			z.Close()
			for range 2 { // a second request like the first is no retry
				s.refuses(imageOID, write{pageOID, s.created, linking(folderOID, imageOID)})
			}
			s.refuses(imageOID, write{otherPageOID, s.created, linking(unusedOID)}, write{unusedOID, 0, ".z" + compressed.String()})
			mirrorfixture.WantData(t, s.mirror, pageOID, linking())
			mirrorfixture.WantData(t, s.mirror, otherPageOID, linking())
		})
	}
}

func TestPackThatOvertakesAVoteIsNoticed(t *testing.T) {
	t.Parallel()
	s := newLinkedSite(t)
	s.unlinkImage()
	c := s.server.connect(t)
	c.stage(1, write{pageOID, s.created, linking(imageOID)})
	c.must("ping")
	pack := s.pack
	s.onBegin.Store(&pack)
	c.fails(zeowire.ClassReadConflict, "vote", number(1))
}

func TestRemovedObjectIsNotRevivedWithoutItsChildren(t *testing.T) {
	t.Parallel()
	s := newLinkedSite(t)
	read := s.server.connect(t).commit(write{imageOID, s.uploaded, linking(unusedOID)}, write{unusedOID, 0, linking()})
	s.restore(s.created)
	s.refuses(imageOID, write{imageOID, read, linking(unusedOID)})
	s.refuses(unusedOID, write{pageOID, s.created, linking(imageOID)}, write{imageOID, read, linking(unusedOID)})
}

// restoredWithDanglingReference returns a site whose brokenPageOID has had the returned serial since before a restore.
func restoredWithDanglingReference(t *testing.T) (*linkedSite, storage.TID) {
	s := newLinkedSite(t)
	broken := s.server.connect(t).commit(write{brokenPageOID, s.created, linking(lostOID)})
	s.server.connect(t).commit(write{folderOID, s.uploaded, linking()})
	s.restore(broken)
	return s, broken
}

func TestHarmlessReferencesCommitAfterARestore(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"existing", "kept", "split", "moved", "stored later", "encrypted", "malformed", "copied log"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, broken := restoredWithDanglingReference(t)
			c := s.server.connect(t)
			switch name {
			case "existing":
				c.commit(write{pageOID, s.created, linking(imageOID)})
			case "kept":
				c.commit(write{brokenPageOID, broken, linking(pageOID, lostOID)})
			case "split":
				c.commit(write{brokenPageOID, broken, linking(unusedOID)}, write{unusedOID, 0, linking(lostOID)})
			case "moved":
				c.commit(write{pageOID, s.created, linking(lostOID)}, write{brokenPageOID, broken, linking()})
			case "stored later":
				allocated := oidsOf(t, c.must("new_oids", number(1)))[0]
				c.commit(write{pageOID, s.created, linking(storage.OID(allocated))})
			case "encrypted":
				c.commit(write{pageOID, s.created, ".e" + linking(lostOID)})
			case "malformed":
				record := linking(lostOID)
				c.commit(write{pageOID, s.created, record[:len(record)-1]})
			case "copied log":
				c.queue("tpc_begin", number(1), data(""), data(""), zeowire.Dict(), tid(s.last()+1), text(" "))
				c.queue("storea", oid(pageOID), tid(s.created), data(linking(lostOID)), number(1))
				c.must("vote", number(1))
				c.must("tpc_finish", number(1))
			}
		})
	}
}

// linkingAcross returns a record that refers to an object of another database.
func linkingAcross(database string, oid storage.OID) string {
	raw := oid.Bytes()
	id := "](U\x01nU" + string(byte(len(database))) + database + "C\x08" + string(raw[:]) + "\x86e"
	return strings.TrimSuffix(linking(), ".") + "U\x03far" + id + "Qs."
}

// The missing object may belong to an unrelated site, or be created by the other half of the same commit.
func TestRemovalFromAnotherDatabaseRefusesNoCommit(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*linkedSite){
		"restore":   func(s *linkedSite) { s.restore(s.created) },
		"pack":      func(s *linkedSite) { s.unlinkImage(); s.pack() },
		"suspended": func(s *linkedSite) { s.restore(s.created) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			site, other := newLinkedSite(t), newLinkedSite(t)
			remove(other)
			site.server.Close()
			srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": site, "other": other}})
			if name == "suspended" {
				if err := srv.Suspend(t.Context(), "other"); err != nil {
					t.Fatal(err)
				}
			}
			c := srv.connect(t)
			c.commit(write{pageOID, site.created, linkingAcross("files", imageOID)})
			last := c.commit(write{otherPageOID, site.created, linkingAcross("other", imageOID)})
			if site.last() != last {
				t.Error("the server has committed a transaction of its own")
			}
		})
	}
}

func TestRetryOfARefusedReferenceCommits(t *testing.T) {
	t.Parallel()
	s, _ := restoredWithDanglingReference(t)
	c := s.server.connect(t)
	c.stage(1, write{pageOID, s.created, linking(lostOID)})
	c.queue("checkCurrentSerialInTransaction", oid(folderOID), tid(s.uploaded), number(1))
	c.fails(zeowire.ClassReadConflict, "vote", number(1))
	if len(c.async) == 0 {
		t.Error("the invalidation does not precede the refusal")
	}
	s.restart()
	c = s.server.connect(t)
	c.commit(write{pageOID, s.serial(pageOID), linking(lostOID)})

	c.stage(2, write{otherPageOID, s.created, linking(lostOID)}) // another bucket of the same tree
	c.queue("checkCurrentSerialInTransaction", oid(folderOID), tid(s.serial(folderOID)), number(2))
	c.must("vote", number(2))
	c.must("tpc_finish", number(2))
}

func TestOrdinaryCommitsLoadNothing(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]func(*linkedSite) []write{
		"after a restart": func(s *linkedSite) []write { s.restart(); return nil },
		"after a pack":    func(s *linkedSite) []write { s.unlinkImage(); s.pack(); return nil },
		"begun after a restore": func(s *linkedSite) []write {
			s.restore(s.created)
			return []write{{0, s.serial(0), linking(pageOID)}}
		},
		"a day after a restore": func(s *linkedSite) []write {
			s.restore(s.created)
			s.elapsed.Add(int64(25 * time.Hour))
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newLinkedSite(t)
			writes := append(before(s), write{pageOID, s.created, linking(folderOID, otherPageOID)})
			c := s.server.connect(t)
			s.loads.Store(0)
			if c.commit(writes...); s.loads.Load() != 0 {
				t.Errorf("%d loads", s.loads.Load())
			}
		})
	}
}

func TestOldRemovalsAreForgotten(t *testing.T) {
	t.Parallel()
	s := newLinkedSite(t)
	s.unlinkImage()
	s.restore(s.last())
	s.pack()
	for _, step := range []struct {
		hours time.Duration
		want  int
	}{{0, 2}, {2, 1}, {25, 0}} {
		s.elapsed.Store(int64(step.hours * time.Hour))
		if got := len(health.Of(s).Removals()); got != step.want {
			t.Errorf("%d removals after %d hours, want %d", got, step.hours, step.want)
		}
	}
	if s.restart(); s.world.Record().GivenUp != nil {
		t.Error("the record still has the restore")
	}
}

func TestPreparedVoteRefusesAReferenceToARemovedObject(t *testing.T) {
	t.Parallel()
	m := inMemory(t)
	defer m.Close()
	srv := serve(t, serving(m))
	c := srv.connect(t)
	last := c.commit(write{0, 0, linking()}, write{imageOID, 0, linking()})
	last = c.commit(write{0, last, linking()})
	srv.until(t, "a prepared vote", func(s zeoserver.Status) bool { return s.Prepared > 0 })
	if err := m.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	c.stage(1, write{0, last, linking(imageOID)})
	c.fails(zeowire.ClassReadConflict, "vote", number(1))
}
