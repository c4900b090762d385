//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
)

// hungScenario is a disk that hangs, and what must work meanwhile.
type hungScenario struct {
	name   string
	fault  diskFault
	layout hungLayout
	setup  func(*hungSite) // replaces the start of a mirror with layout
	calls  []hungCall      // must succeed during the hang, like status and the metrics
	others []hungCall      // run during the hang, and may block or fail
	// spool, if not empty, is a temporary directory on the disk. It hangs in the middle of spooledCalls.
	spool string
	// hang replaces hungSite.hang for the first hang. The function that it returns, if any, is called
	// while the disk still hangs and the calls run.
	hang    func(*hungSite) (expect func())
	reports func(*hungSite) // checks how the server reports the fault; nil if it need not
	resumed func(*hungSite) // runs after the disk has resumed
}

// run hangs the disk twice. The server must outlast the first hang and then resync. During the second
// hang it gets SIGTERM, before any timeout has released the blocked calls.
func (sc hungScenario) run(t *testing.T) {
	t.Parallel()
	s := newHungSite(t, sc.fault)
	defer s.explain()
	if sc.setup != nil {
		sc.setup(s)
	} else {
		s.serveMirror(sc.layout)
	}

	var spooled []hungCall
	if sc.spool != "" {
		spooled = spooledCalls()
	}
	required, others := s.traffic(s.serving, slices.Concat(sc.calls, spooled, adminCalls())), s.traffic(s.serving, sc.others)
	s.awaitSpooling(sc.spool)
	var expect func()
	if sc.hang != nil {
		expect = sc.hang(s)
	} else {
		s.hang()
	}
	began := time.Now()
	required.begin()
	others.begin()
	s.awaitBlocked()
	required.expectProgress()
	t.Logf("the calls have resumed after %v", time.Since(began).Round(time.Millisecond))
	if expect != nil {
		expect()
	}
	if sc.reports != nil {
		sc.reports(s)
	}
	required.expectProgress()
	required.stop()
	others.stop()
	s.disk.Resume()
	if sc.resumed != nil {
		sc.resumed(s)
	}
	s.expectIntact()

	last := s.traffic([]string{s.server.zeo}, slices.Concat(readCalls(), spooled, []hungCall{commitCall(), uploadCall()}))
	s.awaitSpooling(sc.spool)
	s.hang()
	last.begin()
	s.awaitBlocked()
	s.expectShutdown()
	last.stop()
	s.start()
	s.expectIntact()
}

func allCalls() []hungCall {
	return slices.Concat(readCalls(), readCalls(), logCalls(), []hungCall{commitCall(), uploadCall()})
}

// hotLoadCall always loads the same object, so only a health check can notice the hang.
func hotLoadCall() hungCall {
	load := readCalls()[0]
	return hungCall{name: "hot load", do: func(ctx context.Context, c *hungClient) error {
		c.next = 0
		return load.do(ctx, c)
	}}
}

func hangAfterHotLoads(s *hungSite) (expect func()) {
	loads := s.traffic(s.serving, []hungCall{hotLoadCall()})
	loads.begin()
	loads.expectProgress()
	loads.stop()
	s.hang()
	return nil
}

const hungBackup = "<backup safe>\n url %s/archive\n interval 1s\n</backup>\n"

// TestHungDisk stops one disk of a mirror, with a cold page cache.
func TestHungDisk(t *testing.T) {
	t.Parallel()
	backend, dropped := hungLayout{data: "$DISK", blobs: "$DISK"}, (*hungSite).expectDropped
	small, withBlobs := append(readCalls(), commitCall()), append(readCalls(), commitCall(), uploadCall())
	for _, sc := range []hungScenario{
		{name: "backend on a block device", layout: backend, calls: allCalls(), reports: dropped},
		{name: "backend on a network mount", fault: lostNetwork, layout: backend, calls: allCalls(), reports: dropped},
		{name: "backend without commits", layout: backend, calls: slices.Concat(readCalls(), logCalls()), reports: dropped},
		{name: "cached backend without commits", layout: hungLayout{data: "$DISK", cached: true}, calls: []hungCall{hotLoadCall()},
			hang: hangAfterHotLoads, reports: dropped},
		{name: "backend during a verification", layout: backend, calls: small, hang: hangDuringVerify, reports: dropped},
		{name: "backend during a pack", layout: backend, calls: small, hang: hangDuringPack, reports: dropped},
		{name: "backend during a scrub", fault: lostNetwork, setup: startScrub, calls: small, reports: dropped},
		{name: "backend during a backup", layout: backend, calls: small, hang: hangDuringBackup, reports: dropped},
		{name: "source of a resync", setup: disableThird, calls: small, hang: hangDuringResync, reports: dropped},
		{name: "blobs on a block device", layout: hungLayout{blobs: "$DISK"}, calls: withBlobs, reports: dropped},
		{name: "blobs and default temporary directory", fault: lostNetwork, layout: hungLayout{blobs: "$DISK"},
			calls: withBlobs, spool: "one-blobs/tmp", reports: dropped},
		{name: "temp-dir", fault: lostNetwork, layout: hungLayout{keys: "temp-dir $DISK/tmp"}, calls: small, spool: "tmp"},
		{name: "archive", fault: lostNetwork, setup: startBackup, calls: withBlobs, reports: expectBackupLag, resumed: awaitBackup},
		{name: "state directory", fault: lostNetwork, layout: hungLayout{state: "$DISK"}, others: small,
			reports: func(s *hungSite) { s.awaitOutput("status", regexp.QuoteMeta(s.expand("$DISK/state"))) }},
		{name: "state directory without commits", layout: hungLayout{state: "$DISK"}, calls: readCalls(),
			reports: func(s *hungSite) { s.awaitOutput("status", regexp.QuoteMeta(s.expand("$DISK/state"))) }},
	} {
		t.Run(sc.name, sc.run)
	}
}

// TestHungDiskDuringStartAndReload starts a server whose backend's mount already hangs, and then replaces
// that backend.
func TestHungDiskDuringStartAndReload(t *testing.T) {
	t.Parallel()
	s := newHungSite(t, lostNetwork)
	defer s.explain()
	s.serveMirror(hungLayout{data: "$DISK", blobs: "$DISK", keys: "temp-dir $DISK/tmp"})
	s.server.stop(s.ctx, t)
	s.edit("$DIR/zeo.conf", "open-timeout 30s", "open-timeout 2s")
	s.edit("$DIR/zeo.conf", "<admin>", "<eventlog>\n<logfile>\n path $DISK/log\n</logfile>\n</eventlog>\n<admin>")
	s.hang()
	s.start()
	defer s.disk.Resume() // before the cleanup that waits for the server
	calls := s.traffic(s.serving, append(readCalls(), commitCall(), uploadCall()))
	calls.begin()
	calls.expectProgress()
	s.expectDropped()
	s.server.expect(s.ctx, t, 0, "", "reload")

	s.edit("$DIR/zeo.conf", s.expand("$DISK/one.fs"), "$DIR/new.fs")
	s.edit("$DIR/zeo.conf", s.expand("$DISK/one-blobs"), "$DIR/new-blobs")
	s.server.expect(s.ctx, t, 0, "", "reload")
	s.awaitOptimal()
	calls.expectProgress()
	calls.stop()
	s.expectIntact()
}

// startJob starts an admin operation and waits until it has begun. The returned function waits for its
// end. The operation may fail, because it loses a backend.
func (s *hungSite) startJob(op admin.Op, request admin.Request) (awaitEnd func()) {
	s.t.Helper()
	begun, ended := make(chan struct{}, 1), make(chan error, 1)
	client := admin.Client{URL: s.server.admin, Patience: time.Hour}
	s.background.Go(func() {
		_, err := client.Do(s.ctx, "1", op, request, func(m admin.Message) {
			if m.Type == admin.TypeBegin {
				begun <- struct{}{}
			}
		})
		ended <- err
	})
	select {
	case <-begun:
	case <-time.After(hungBound):
		s.t.Fatalf("%s has not begun after %v", op, hungBound)
	}
	return func() {
		s.t.Helper()
		select {
		case err := <-ended:
			s.t.Logf("%s has ended with error %v", op, err)
		case <-time.After(hungBound):
			s.t.Fatalf("%s still waits for the disk", op)
		}
	}
}

func hangDuringVerify(s *hungSite) func() {
	s.hang()
	return s.startJob(admin.OpVerify, admin.Request{Blobs: true})
}

func hangDuringPack(s *hungSite) func() {
	s.hang()
	return s.startJob(admin.OpPack, admin.Request{Through: admin.TID(s.packTo), NoGC: true})
}

// startScrub starts a mirror without a membership record. A scrub follows such a start.
func startScrub(s *hungSite) {
	s.serveMirror(hungLayout{data: "$DISK", blobs: "$DISK", keys: "scrub-rate 500KB"})
	s.server.stop(s.ctx, s.t)
	s.check(os.RemoveAll(s.expand("$DIR/state")))
	s.start()
	s.await(time.Minute, "a scrub", func(m admin.Mirror) bool { return m.Scrub != nil && m.Scrub.Running != nil })
}

// hangDuringBackup adds a backup, which must write its base from the other backend.
func hangDuringBackup(s *hungSite) func() {
	must(s.t, s.dir, s.server.program, "backup", "init", s.expand("$DIR/archive"))
	s.edit("$DIR/zeo.conf", "</raidstorage>", fmt.Sprintf(hungBackup, "$DIR")+"</raidstorage>")
	s.hang()
	s.server.expect(s.ctx, s.t, 0, "", "reload")
	return func() { awaitBackup(s) }
}

func startBackup(s *hungSite) {
	must(s.t, s.dir, build(s.ctx, s.t), "backup", "init", s.expand("$DISK/archive"))
	s.serveMirror(hungLayout{keys: fmt.Sprintf(hungBackup, "$DISK")})
	awaitBackup(s)
}

func awaitBackup(s *hungSite) {
	s.t.Helper()
	last := s.status().LastTID
	s.await(hungBound, "the backup to catch up", func(m admin.Mirror) bool {
		return len(m.Backups) == 1 && m.Backups[0].RestorableThrough >= last
	})
}

func expectBackupLag(s *hungSite) {
	s.await(hungBound, "a lag of three intervals", func(m admin.Mirror) bool {
		return len(m.Backups) == 1 && time.Duration(m.Backups[0].Lag) > 3*time.Second
	})
	if out, errs, code := output(s.t, s.dir, s.server.program, "backup", "status", "-admin", s.server.admin); code == 3 {
		s.t.Fatalf("backup status has no answer: %s%s", out, errs)
	}
}

// disableThird starts a mirror whose third backend is disabled and empty.
func disableThird(s *hungSite) {
	s.serveMirror(hungLayout{data: "$DISK", blobs: "$DISK", keys: "write-quorum 1\n" + healthyBackend("three")})
	s.server.expect(s.ctx, s.t, 0, "", "disable", "of-three")
	files, err := filepath.Glob(s.expand("$DIR/three*"))
	s.check(err)
	for _, file := range files {
		s.check(os.RemoveAll(file))
	}
}

// hangDuringResync recovers the third backend, which must get its data from the second.
func hangDuringResync(s *hungSite) func() {
	s.hang()
	awaitEnd := s.startJob(admin.OpRecover, admin.Request{Backend: "of-three"})
	return func() {
		awaitEnd()
		s.await(hungBound, "of-three to be in sync", func(m admin.Mirror) bool {
			return slices.ContainsFunc(m.Backends, func(b admin.Backend) bool { return b.Name == "of-three" && b.State == "in sync" })
		})
	}
}

// awaitSpooling waits until both spooledCalls have a file in dir, unless dir is empty.
func (s *hungSite) awaitSpooling(dir string) {
	s.t.Helper()
	if dir == "" {
		return
	}
	for _, kind := range []string{"txn", "blob"} {
		prefix := filepath.Join(s.disk.Dir, dir, "zeoserver-"+kind)
		within(s.t, hungBound, "the server to open "+prefix+"*", func() bool { return s.descriptors(prefix) > 0 })
	}
}

// TestHungDiskInCluster stops the disk of one of three hosts. The timeouts of commits are the default
// 30 s, so only the rule that drops a backend after 5 s meets hungBound.
func TestHungDiskInCluster(t *testing.T) {
	t.Parallel()
	calls, dropped := append(readCalls(), commitCall()), (*hungSite).expectDropped
	for _, sc := range []hungScenario{
		{name: "frozen disk of a standby with its state directory", fault: frozenDisk, setup: startHungCluster("two", true), calls: calls, reports: dropped},
		{name: "backend of a standby", setup: startHungCluster("two", false), calls: calls, reports: dropped},
		{name: "backend of an idle standby", setup: startHungCluster("two", false), reports: dropped},
		{name: "backend of the leader", fault: lostNetwork, setup: startHungCluster("one", false), calls: calls, reports: dropped},
	} {
		t.Run(sc.name, sc.run)
	}
}

// startHungCluster starts a cluster in which host one has its backend on the disk. If its state
// directory is there too, the host cannot write temporary files and may disconnect its clients.
func startHungCluster(leader string, withState bool) func(*hungSite) {
	return func(s *hungSite) {
		c := newCluster(s.ctx, s.t, "one", "two", "three")
		one := c.hosts[0]
		s.edit(c.conf, one.dir()+"/Data.fs", "$DISK/Data.fs")
		s.edit(c.conf, one.dir()+"/blobs", "$DISK/blobs")
		s.edit(c.conf, "<raidstorage 1>", fmt.Sprintf("<raidstorage 1>\n read-timeout %v\n read-policy primary-first\n cache-size off", hungTimeout))
		s.edit(c.conf, "<host "+leader+">", "<host "+leader+">\n priority 2")
		if withState {
			s.check(os.Remove(one.dir()))
			s.check(os.Symlink(s.disk.Dir, one.dir()))
		}
		asRaid := func(h *clusterHost) *raid {
			return &raid{process: h.raid, program: c.program, zeo: h.zeo, admin: h.admin}
		}
		s.leader = func() *raid { return asRaid(c.leader(s.ctx)) }
		s.start = func() {
			one.start(s.ctx, "-grace", "1s")
			s.server = asRaid(one)
			c.serving(s.ctx)
		}
		for _, h := range c.hosts[1:] {
			h.start(s.ctx)
			s.serving = append(s.serving, h.zeo)
		}
		s.start()
		if !withState {
			s.serving = append(s.serving, one.zeo)
		}
		if c.leader(s.ctx).name != leader {
			s.leader().expect(s.ctx, s.t, 0, "", "switchover", leader)
			c.serving(s.ctx)
		}
		s.fill()
	}
}

// TestHungDiskBoundsThreadsAndDescriptors sends hundreds of requests of each kind to a hung disk. A
// thread or a descriptor for each request of any one kind exceeds the limit.
func TestHungDiskBoundsThreadsAndDescriptors(t *testing.T) {
	t.Parallel()
	const each, limit = 200, 150
	s := newHungSite(t, lostNetwork)
	defer s.explain()
	s.serveMirror(hungLayout{data: "$DISK", blobs: "$DISK"})
	before := s.descriptors("")

	var calls []hungCall
	for _, call := range append(readCalls(), uploadCall(), adminCalls()[0]) {
		call.rounds, call.refusal = 1, "too many concurrent requests" // from the admin API
		calls = append(calls, slices.Repeat([]hungCall{call}, each)...)
	}
	flood := s.traffic(s.serving, calls)
	flood.bound = 2 * time.Minute // hundreds of serial commits are slow on a busy machine
	s.hang()
	flood.begin()
	s.awaitBlocked()
	flood.expectProgress()
	flood.stop()

	// Blocked calls stay until the disk resumes, so these numbers include the peak.
	threads, blocked := s.blockedThreads()
	onDisk := s.descriptors(s.disk.Dir)
	t.Logf("%d threads, %d of them blocked; %d descriptors on the disk", threads, len(blocked), onDisk)
	if len(blocked) > limit || threads > 2*limit || onDisk > limit {
		t.Fatalf("the limits are %d threads, %d of them blocked, and %[2]d descriptors", 2*limit, limit)
	}
	within(t, hungBound, "the server to close the descriptors of its former clients", func() bool { return s.descriptors("") <= before+limit })
	s.expectShutdown()
}
