package archive_test

import (
	"path"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const year = 365 * day

// keyAfterJump moves the time in a key, if it has one, as afterJump does.
func keyAfterJump(key string, jump time.Duration) string {
	dir, name := path.Split(key)
	if date, err := time.Parse("clock-"+time.DateOnly, name); err == nil {
		return dir + date.Add(-jump).Format("clock-"+time.DateOnly)
	}
	fields := strings.Split(name, "-")
	if fields[0] == "verified" || fields[0] == "failed" {
		fields[1] = storage.TIDFromTime(mustTID(fields[1]).Time().Add(-jump)).String()
	}
	return dir + strings.Join(fields, "-")
}

// afterJump returns the objects as they appear after the clocks of the server and the store have jumped by
// whole days. Simulated time cannot go back, so the stored times move instead.
func afterJump(objects map[string]memObject, jump time.Duration) map[string]memObject {
	moved := make(map[string]memObject)
	for key, o := range objects {
		moved[keyAfterJump(key, jump)] = memObject{o.data, o.at.Add(-jump)}
	}
	return moved
}

func (s *site) jump(d time.Duration) { s.store.objects = afterJump(s.store.objects, d) }

// serve runs a server for d, without simulating its idle polls, and returns its last status.
func (s *site) serve(d time.Duration) archive.Status {
	c := campaign{site: s, faulty: newFaultyStore(storeState{objects: s.store.snapshot(), documents: map[string][]byte{}}),
		source: &faultySource{Storage: s.db.(*memstorage.Storage)}}
	c.startServer()
	pass(d)
	status := c.server.Status()
	c.stopServer()
	s.store.objects = c.faulty.objects
	return status
}

// packedPast returns a transaction that a pack has removed. The base without it is about a day old.
func (s *site) packedPast() storage.TID {
	s.cfg.Retention = 4 * day
	s.commit(s.db, "first")
	s.serve(5 * day)
	past, last := s.commit(s.db, "past", "old blob"), s.commit(s.db, "last", "new blob")
	s.serve(time.Minute)
	s.pack(s.db, last)
	s.serve(day)
	return past
}

func (s *site) wantRestorable(tid storage.TID, want bool) {
	s.Helper()
	if _, err := s.restore(archive.Target{At: tid}); (err == nil) != want {
		s.Fatalf("restore of %v: error = %v, want success: %v; objects: %v", tid, err, want, s.store.keys(""))
	}
}

// dateAhead makes all further tids of the database a year ahead.
func (s *site) dateAhead() {
	ahead := time.Now().Add(year)
	s.db.(*memstorage.Storage).Clock = func() time.Time { return ahead }
}

func TestBasesDatedInTheFutureAreReplacedAndExpire(t *testing.T) {
	withSite(t, func(s *site) {
		s.dateAhead()
		past := s.packedPast()
		s.jump(-year)
		later, last := s.commit(s.db, "later"), s.commit(s.db, "latest")
		s.serve(2 * day)
		s.wantRestorable(past, true)
		s.pack(s.db, last)
		s.serve(10 * day)
		s.wantRestorable(later, false)
		s.count("bases", len(s.store.keys("manifest")), 1)
		s.restores(archive.Target{}, s.db)
	})
}

func TestBaseDatedInThePastExpiresNothing(t *testing.T) {
	withSite(t, func(s *site) {
		past := s.packedPast()
		for key, o := range s.store.objects {
			if time.Since(o.at) <= day {
				s.store.objects[key] = memObject{o.data, o.at.Add(-year)}
			}
		}
		s.serve(day)
		s.wantRestorable(past, true)
	})
}

func TestSegmentsDatedInTheFutureAreMerged(t *testing.T) {
	withSite(t, func(s *site) {
		s.dateAhead()
		s.threeSegments()
		s.serve(4 * time.Hour)
		s.count("segments", len(s.store.keys("log/")), 1)
		s.restores(archive.Target{}, s.db)
	})
}

func TestRestoreToBeforeAWrongClockIsNoClone(t *testing.T) {
	withSite(t, func(s *site) {
		restored := s.clone(s.commit(s.db, "right"))
		s.serve(time.Minute)
		s.jump(year)
		s.dateAhead()
		s.commit(s.db, "ahead")
		s.serve(time.Minute)
		s.jump(-year)
		s.db = restored
		s.ok(s.archiver().Sync(s.Context(), archive.Source{Storage: s.db, ID: "site", Forced: true}))
		s.restores(archive.Target{}, s.db)
		s.serve(4 * day)
		s.count("timelines", len(s.timelines()), 1)
	})
}

func TestUploadDatedInTheFutureDoesNotVoidAnAdoption(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.jump(-year)
		s.adopt()
		s.ok(s.sync(s.db, "rebuilt"))
	})
}

// restartAfterJump restarts the server with a clock that has jumped, as has that of the store.
func (c *campaign) restartAfterJump(jump time.Duration) {
	c.stopServer()
	c.faulty.with(func() {
		injuries := make(map[string]injury)
		for key, in := range c.faulty.injuries {
			in.key = keyAfterJump(key, jump)
			injuries[in.key] = in
		}
		c.faulty.objects, c.faulty.injuries = afterJump(c.faulty.objects, jump), injuries
	})
	c.startServer()
}

// wrongClock runs the server for some hours with a wrong clock, while only an earlier base has the recent past.
func (c *campaign) wrongClock() {
	c.wait(c.cfg.Retention)
	c.change()
	c.work()
	c.packSource()
	c.awaitBase()
	jump := []time.Duration{40 * day, year, 10 * year, -year}[c.rand.IntN(4)]
	c.note("the clock is wrong by %d days", jump/day)
	c.restartAfterJump(jump)
	for range c.rand.IntN(3) {
		c.change()
		pass(time.Hour)
	}
	_ = c.expire() // it may fail while the archive is damaged
	c.restartAfterJump(-jump)
	c.settle(checkHeals, 2*day)
	c.probe()
	c.wait(10 * day)
	if at := c.server.Status().Verified; time.Since(at).Abs() > 9*day && !c.beyondRepair(c.faulty.state()) {
		c.breaks(checkHeals, "the last verification is dated %v", at)
	}
}
