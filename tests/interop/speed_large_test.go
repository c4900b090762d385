//go:build interop && compare

package interop_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// largeTransaction is the number of objects that a catalog rebuild commits.
const largeTransaction = 200_000

// largeBench has three directories for databases. The first two hold the backends of one server, and
// the third is for the peers. Later, each belongs to a host.
type largeBench struct {
	meter
	t       *testing.T
	ctx     context.Context
	program string
	objects int
	cluster *clusterRig
	links   []*slowLink

	onlyPrepared bool // see mirrorfixture.Generate
}

// TestSpeedOfLargeDatabases measures starts, maintenance and failovers beside ZODB and rsync, with an
// eighth of each file in the page cache. RAIDSTORAGE_SCALE multiplies its 300,000 objects and 2,000
// blobs, which need 0.5 GB. RAIDSTORAGE_SLOW_DISKS=1 gives each backend a cloud volume's limits.
func TestSpeedOfLargeDatabases(t *testing.T) {
	b := newLargeBench(t, int(backupScale(t)*300_000), siteShape{})
	b.firstStart()
	b.run("cp", "-aT", b.dirs[0], b.dirs[1])
	b.verify()
	b.scrub()
	b.pack()
	b.fills(distant, nearby)
	b.rejoin()
	b.changesOfTheLeader()
	b.cluster.stopAll(b.ctx)
}

// TestSpeedOfFillsWithSmallBlobs repeats the fills with 4,000 objects, nearly all of which are blobs. It
// has the same settings.
func TestSpeedOfFillsWithSmallBlobs(t *testing.T) {
	b := newLargeBench(t, int(backupScale(t)*4000), siteShape{onlyBlobs: true, summed: true})
	b.run("cp", "-aT", b.dirs[0], b.dirs[1])
	b.fills(distant, nearby)
	b.cluster.stopAll(b.ctx)
}

// TestSpeedOfADistantFill measures only the fill over 20 ms of TestSpeedOfLargeDatabases, with the same
// settings. Instead of running a pack, it marks the old transactions as packed. RAIDSTORAGE_PREPARE and
// RAIDSTORAGE_PREPARED apply as in tests/maintenance.
func TestSpeedOfADistantFill(t *testing.T) {
	b := newLargeBench(t, int(backupScale(t)*300_000), siteShape{packed: true, summed: true})
	if b.onlyPrepared {
		return
	}
	b.run("cp", b.dirs[0]+"/Data.fs", b.dirs[0]+"/Data.fs.index", b.dirs[0]+"/Data.fs.sums", b.dirs[1])
	copyBlobs := "-al"
	if os.Getenv("RAIDSTORAGE_SLOW_DISKS") != "" { // hard links need one file system
		copyBlobs = "-a"
	}
	b.run("cp", copyBlobs, b.dirs[0]+"/blobs", b.dirs[1])
	b.run("cp", "--remove-destination", b.dirs[0]+"/Data.fs.blobsums", b.dirs[1])
	b.fills(distant)
	b.cluster.stopAll(b.ctx)
	b.setBlobsAside()
	b.empty(b.dirs[2])
	t.Logf("rsync and sync afterwards: %v", b.rsync(distant))
}

// TestSpeedOfVerifying compares verifications of files that have checksums with direct reads of those files. It has the
// same settings. RAIDSTORAGE_BESIDE may name another build of zeoraid, which is then measured too.
func TestSpeedOfVerifying(t *testing.T) {
	for _, c := range []struct {
		name    string
		objects float64
		shape   siteShape
		large   int // further blobs of 32 MB
		flags   []string
	}{
		{"log", 900_000, siteShape{summed: true}, 0, nil},
		{"site", 300_000, siteShape{summed: true}, 0, []string{"-blobs"}},
		{"small blobs", 4000, siteShape{onlyBlobs: true, summed: true}, 0, []string{"-blobs"}},
		{"large blobs", 100, siteShape{summed: true}, 8, []string{"-blobs"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newLargeBench(t, int(backupScale(t)*c.objects), c.shape)
			b.addLargeBlobs(int(backupScale(t) * float64(c.large)))
			b.run("cp", "-aT", b.dirs[0], b.dirs[1])
			programs := slices.DeleteFunc([]string{b.program, os.Getenv("RAIDSTORAGE_BESIDE")}, func(p string) bool { return p == "" })
			for _, b.program = range programs {
				t.Log(b.program)
				server := b.serve(2, noScrub)
				server.expect(b.ctx, t, 0, "", "verify", "-blobs") // each version records its own checksums
				server.stop(b.ctx, t)
				for range 3 {
					b.verify(c.flags...)
				}
			}
		})
	}
}

func (b *largeBench) addLargeBlobs(n int) {
	s, err := filestorage.Open(b.ctx, b.dirs[0]+"/Data.fs", filestorage.Options{BlobDir: b.dirs[0] + "/blobs"})
	b.check(err)
	for range n {
		oids, err := s.NewOIDs(b.ctx, 1)
		b.check(err)
		_, err = storage.Update(b.ctx, s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(b.ctx, txn, oids[0], 0, mappingRecord(nil, nil), bytes.NewReader(make([]byte, 32e6)))
		})
		b.check(err)
	}
	b.check(errors.Join(s.Close(), os.RemoveAll(b.dirs[0]+"/blobs/.raidstorage-id"))) // each copy gets its own
}

// newLargeBench creates the directories, and a database in the first.
func newLargeBench(t *testing.T, objects int, shape siteShape) *largeBench {
	b := &largeBench{t: t, ctx: t.Context(), program: build(t.Context(), t), objects: objects}
	b.samples = make(map[int]*samples)
	for range 3 {
		dir := t.TempDir()
		if os.Getenv("RAIDSTORAGE_SLOW_DISKS") != "" {
			dir = disktest.NewSlow(t, 1<<30+int64(backupScale(t)*600e6)).Dir
		}
		b.dirs = append(b.dirs, filepath.Join(dir, "db"))
	}
	b.run("mkdir", b.dirs[1], b.dirs[2])
	b.onlyPrepared = !mirrorfixture.Generate(t, fmt.Sprint(t.Name(), "-", objects), b.dirs[0], func() {
		if t.Logf("%d blobs", writeLargeSite(t, b.dirs[0], objects, shape)); shape.summed {
			mirrorfixture.Adopt(t, filestorage.Backend("new", b.dirs[0]+"/Data.fs", filestorage.Options{BlobDir: b.dirs[0] + "/blobs"}))
			b.check(os.Remove(b.dirs[0] + "/blobs/.raidstorage-id")) // each copy gets its own
		}
	})
	if !b.onlyPrepared {
		b.cacheBytes = b.fileSize() / 8
		t.Logf("%d objects, %d MB", objects, b.fileSize()/1e6)
	}
	return b
}

func (b *largeBench) check(err error) {
	b.t.Helper()
	testutil.Must(b.t, err)
}

func (b *largeBench) fileSize() int64 { return size(b.t, b.dirs[0]+"/Data.fs") }

func (b *largeBench) run(args ...string) {
	b.t.Helper()
	b.startWatched(args...).wait(b.ctx, b.t)
}

func (b *largeBench) startWatched(args ...string) *process {
	p := start(b.t, exec.CommandContext(b.ctx, args[0], args[1:]...))
	go io.Copy(io.Discard, p.stdout)
	b.watch(p)
	return p
}

func (b *largeBench) empty(dir string) { b.run("find", dir, "-mindepth", "1", "-delete") }

// await waits without a limit, because the time depends on the scale. It polls ever less often, so that
// polling adds little to the counts, and at most 2% to a long time.
func (b *largeBench) await(done func() bool) {
	for started := time.Now(); !done(); {
		<-time.After(max(50*time.Millisecond, time.Since(started)/50))
	}
}

// noScrub is the setting that keeps a first start from scrubbing the copies during a measurement.
const noScrub = "auto-recover no"

// serve starts a server with a new state directory, on the given number of backends.
func (b *largeBench) serve(backends int, setting string) *raid {
	conf := "<zeo>\n address 127.0.0.1:0\n</zeo>\n<admin>\n address 127.0.0.1:0\n</admin>\n<raidstorage 1>\n " + setting + "\n state-dir " + b.t.TempDir() + "\n"
	for i, dir := range b.dirs[:backends] {
		conf += fmt.Sprintf(" <filestorage b%d>\n  path %s/Data.fs\n  blob-dir %[2]s/blobs\n </filestorage>\n", i, dir)
	}
	path := filepath.Join(b.t.TempDir(), "zeoraid.conf")
	b.check(os.WriteFile(path, []byte(conf+"</raidstorage>\n"), 0o600))
	r := serveProgram(b.ctx, b.t, b.program, "-config", path)
	b.watch(r.process)
	return r
}

func (b *largeBench) firstStart() {
	conf, address := filepath.Join(b.t.TempDir(), "zeo.conf"), freeAddress(b.t)
	text := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<filestorage 1>\n path %s/Data.fs\n blob-dir %[2]s/blobs\n</filestorage>\n", address, b.dirs[0])
	b.check(os.WriteFile(conf, []byte(text), 0o600))
	var server raid
	peer := b.measure(1, func() {
		server.process = b.startWatched(testutil.Python(b.t), "-m", "ZEO.runzeo", "-C", conf)
		testutil.Must(b.t, server.AwaitListener(b.ctx, address))
	})
	server.stop(b.ctx, b.t) // replaces the index with Python's
	ours := b.measure(1, func() { server = *b.serve(1, noScrub) })
	server.stop(b.ctx, b.t)
	b.t.Logf("first start: %v; runzeo %v; ratio of bytes read %.2f", ours, peer, float64(ours.read)/float64(peer.read))
}

// maintain runs an operation on a new server with two backends, while a client commits.
func (b *largeBench) maintain(name, setting string, operation func(*raid)) consumption {
	syscall.Sync() // a scrub begins at the start, so measure must have nothing to wait for
	b.evict()
	server, before := b.serve(2, setting), b.fileSize()
	defer server.stop(b.ctx, b.t)
	var commits []time.Duration
	c := b.measure(2, func() {
		commits = b.commitTimes(server.zeo, func() { operation(server) })
	})
	b.t.Logf("%s: %v; each disk read %.2f times its file; %d bytes of memory per object; median commit %.1f ms, longest %.0f ms",
		name, c, float64(c.diskRead)/2/float64(before), c.memory/int64(b.objects), commits[len(commits)/2].Seconds()*1e3, slices.Max(commits).Seconds()*1e3)
	return c
}

func (b *largeBench) verify(flags ...string) {
	evictBlobs(b.dirs[:2]...)
	peer := b.readDirectly(slices.Contains(flags, "-blobs"))
	ours := b.maintain("verify", noScrub, func(server *raid) { server.expect(b.ctx, b.t, 0, "", "verify", flags...) })
	b.t.Logf("direct reads of both backends: %.2f s; ratio %.2f", peer.Seconds(), ours.elapsed.Seconds()/peer.Seconds())
}

// readDirectly reads the files of both backends at the same time, each one after the other in requests of 1 MiB.
func (b *largeBench) readDirectly(blobs bool) time.Duration {
	var disks sync.WaitGroup
	began := time.Now()
	for _, dir := range b.dirs[:2] {
		disks.Go(func() {
			buf := osfile.AlignedBuffer(1 << 20)
			err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
				if err == nil && e.Name() == "blobs" && !blobs {
					return fs.SkipDir
				}
				if err != nil || e.Name() != "Data.fs" && filepath.Ext(path) != ".blob" {
					return err
				}
				f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
				for n := len(buf); err == nil && n == len(buf); {
					n, err = f.Read(buf)
				}
				if f.Close(); err == io.EOF {
					return nil
				}
				return err
			})
			if err != nil {
				b.t.Error(err)
			}
		})
	}
	disks.Wait()
	return time.Since(began)
}

// scrub measures the scrub that follows a first start, without its rate limit.
func (b *largeBench) scrub() {
	b.maintain("scrub", "scrub-rate 10GB", func(server *raid) {
		b.await(func() bool { return largeStatusAt(server.admin).Scrub.Runs > 0 })
	})
}

func (b *largeBench) pack() {
	b.run("cp", "-aT", b.dirs[0], b.dirs[2])
	ours := b.maintain("pack", noScrub, func(server *raid) { server.expect(b.ctx, b.t, 0, "", "pack", "-days", "7") })
	for _, dir := range b.dirs[:2] {
		b.run("rm", "-rf", dir+"/Data.fs.old", dir+"/blobs.old")
	}
	// Python reads at random, which can take hours without a cache.
	outcome := "finished"
	peer := b.measure(1, func() {
		p := b.startWatched(testutil.Python(b.t), "-c", "import sys, ZODB; ZODB.DB(sys.argv[1] + '/Data.fs', blob_dir=sys.argv[1] + '/blobs').pack(days=7)", b.dirs[2])
		select {
		case <-p.Done():
			p.wait(b.ctx, b.t)
		case <-time.After(max(2*ours.elapsed, 2*time.Minute)):
			outcome = "stopped"
			p.kill(b.ctx, b.t)
		}
	})
	b.t.Logf("Python's pack of one file: %s after %v; ratio %.2f", outcome, peer, ours.elapsed.Seconds()/peer.elapsed.Seconds())
	b.empty(b.dirs[2])
}

// connect returns a client of a server. The caller closes it.
func (b *largeBench) connect(address string) (*zeoclient.Storage, error) {
	return zeoclient.Open(b.ctx, zeoclient.Options{Addresses: []string{address}, CallTimeout: 10 * time.Minute})
}

// commit adds objects in one transaction.
func (b *largeBench) commit(client storage.Storage, objects int) error {
	oids, err := client.NewOIDs(b.ctx, objects)
	if err != nil {
		return err
	}
	_, err = storage.Update(b.ctx, client, storage.Meta{}, func(txn storage.Txn) (err error) {
		for _, oid := range oids {
			err = errors.Join(err, txn.Store(b.ctx, oid, 0, mappingRecord(make([]byte, meanTextBytes), nil)))
		}
		return err
	})
	return err
}

func (b *largeBench) commitAt(address string, objects int) error {
	client, err := b.connect(address)
	if err != nil {
		return err
	}
	defer client.Close()
	return b.commit(client, objects)
}

// commitTimes commits five times a second during an operation, and returns the sorted durations.
func (b *largeBench) commitTimes(address string, operation func()) (times []time.Duration) {
	client, err := b.connect(address)
	b.check(err)
	defer client.Close()
	ctx, stop := context.WithCancel(b.ctx)
	var committer sync.WaitGroup
	committer.Go(func() {
		testutil.Poll(ctx, 200*time.Millisecond, func() bool {
			started := time.Now()
			if err := b.commit(client, 1); err != nil {
				b.t.Error(err)
			}
			times = append(times, time.Since(started))
			slices.Sort(times)
			return false
		})
	})
	defer committer.Wait()
	defer stop()
	operation()
	return // the deferred calls complete times
}

// startCluster starts two hosts with the database, and one without it.
func (b *largeBench) startCluster() {
	c := newClusterOf(b.ctx, b.t, 1, true, "one", "two", "three")
	b.cluster = c
	// The scrub that follows a start on copied files must not count. A host's address is that of its link.
	edit := strings.NewReplacer("  state-dir", "  scrub-rate 2KB\n  state-dir", "<cluster>", "<cluster>\n  listen $(LISTEN)")
	b.check(os.WriteFile(c.conf, []byte(edit.Replace(string(read(b.t, c.conf)))), 0o600))
	for i, h := range c.hosts {
		b.check(errors.Join(os.Remove(h.dir()), os.Symlink(b.dirs[i], h.dir())))
		link := newSlowLink(b.t, h.members, time.Millisecond)
		b.links = append(b.links, link)
		c.wires[[2]string{h.name, c.etcds[0].name}] = &proxy{address: c.etcds[0].client}
		for _, from := range c.hosts {
			c.wires[[2]string{from.name, h.name}] = &proxy{address: link.address}
		}
	}
	b.startHosts(c.hosts...)
	c.leader(b.ctx)
}

func (b *largeBench) startHosts(hosts ...*clusterHost) {
	for _, h := range hosts {
		h.start(b.ctx)
		b.watch(h.raid)
	}
}

// missCommit stops a host, and commits without it.
func (b *largeBench) missCommit(h *clusterHost) {
	(&raid{process: h.raid}).stop(b.ctx, b.t)
	h.raid = nil
	b.check(b.commitAt(b.cluster.leader(b.ctx).zeo, 1))
}

// awaitInSync waits until the mirror has all three backends.
func (b *largeBench) awaitInSync() {
	b.await(func() bool { return largeStatusAt(b.cluster.hosts[0].admin).Condition == "optimal" })
}

type largeStatus struct {
	Condition string
	Scrub     struct{ Runs int }
}

// largeStatusAt returns the status of a server's mirror, or the zero value if it does not answer.
func largeStatusAt(admin string) largeStatus {
	var status struct{ Mirrors [1]largeStatus }
	if answer, err := http.Get("http://" + admin + "/status"); err == nil {
		defer answer.Body.Close()
		json.NewDecoder(answer.Body).Decode(&status)
	}
	return status.Mirrors[0]
}

// measureHosts is like measure, and also counts the round trips to these links.
func (b *largeBench) measureHosts(links []*slowLink, operation func()) consumption {
	trips := func() (n int64) {
		for _, link := range links {
			n += link.trips.Load()
		}
		return n
	}
	before := trips()
	c := b.measure(2, operation)
	c.trips = trips() - before
	return c
}

// The round trips of a fill.
const distant, nearby = 20 * time.Millisecond, time.Millisecond

// fills copies the database to the third host, with rsync and with a recovery, over each round trip.
func (b *largeBench) fills(roundTrips ...time.Duration) {
	peers := map[time.Duration]consumption{}
	for _, roundTrip := range roundTrips {
		peers[roundTrip] = b.rsync(roundTrip)
		b.setBlobsAside()
		b.empty(b.dirs[2])
	}
	b.startCluster()
	target := b.cluster.hosts[2]
	for _, roundTrip := range roundTrips {
		b.missCommit(target)
		b.setBlobsAside()
		b.run("rm", "-f", b.dirs[2]+"/Data.fs.index", b.dirs[2]+"/Data.fs.sums")
		b.run("truncate", "-s", "4", b.dirs[2]+"/Data.fs")
		b.links[2].roundTrip.Store(int64(roundTrip))
		evictBlobs(b.dirs[:2]...)
		var startup time.Duration
		ours := b.measureHosts(b.links[2:], func() {
			began := time.Now()
			b.startHosts(target)
			b.await(func() bool { return size(b.t, b.dirs[2]+"/Data.fs") > 4 })
			startup = time.Since(began)
			b.awaitInSync()
		})
		b.t.Logf("from the start of the host to the first byte: %.2f s", startup.Seconds())
		b.t.Logf("fill at %v: %v; rsync and sync %v; ratio %.2f", roundTrip, ours, peers[roundTrip], ours.elapsed.Seconds()/peers[roundTrip].elapsed.Seconds())
	}
}

// setBlobsAside moves the blobs out of the third directory. Deleting them would take minutes, and slow
// down the next copy: ext4 without a journal searches past recently freed inodes for each new file.
func (b *largeBench) setBlobsAside() {
	aside, err := os.MkdirTemp(filepath.Dir(b.dirs[2]), "")
	b.check(err)
	if err := os.Rename(b.dirs[2]+"/blobs/0x00", aside+"/0x00"); !errors.Is(err, os.ErrNotExist) {
		b.check(err)
	}
}

func (b *largeBench) rsync(roundTrip time.Duration) consumption {
	conf, address := filepath.Join(b.t.TempDir(), "rsyncd.conf"), freeAddress(b.t)
	text := fmt.Sprintf("use chroot = no\nuid = %d\ngid = %d\nlog file = %s.log\n[db]\npath = %s\nread only = no\n", os.Getuid(), os.Getgid(), conf, b.dirs[2])
	b.check(os.WriteFile(conf, []byte(text), 0o600))
	host, port, _ := net.SplitHostPort(address)
	daemon := b.startWatched("rsync", "--daemon", "--no-detach", "--config", conf, "--address", host, "--port", port)
	defer daemon.kill(b.ctx, b.t)
	testutil.Must(b.t, daemon.AwaitListener(b.ctx, address))
	link := newSlowLink(b.t, address, roundTrip)
	evictBlobs(b.dirs[0])
	return b.measureHosts([]*slowLink{link}, func() {
		b.run("rsync", "-a", b.dirs[0]+"/", "rsync://"+link.address+"/db/")
		syscall.Sync()
	})
}

func (b *largeBench) rejoin() {
	standby := b.cluster.hosts[2]
	b.missCommit(standby)
	index := size(b.t, b.dirs[2]+"/Data.fs.index")
	c := b.measureHosts(b.links[2:], func() {
		b.startHosts(standby)
		b.awaitInSync()
	})
	b.t.Logf("rejoin after one commit: %v; the index has %.0f MB", c, float64(index)/1e6)
}

// changesOfTheLeader measures the time to the next commit after a large one.
func (b *largeBench) changesOfTheLeader() {
	measure := func(what string, change func(leader, next *clusterHost) (via *clusterHost)) {
		b.awaitInSync()
		hosts := b.cluster.serving(b.ctx)
		b.check(b.commitAt(hosts[0].zeo, largeTransaction))
		c := b.measureHosts(b.links, func() {
			via := change(hosts[0], hosts[1])
			b.await(func() bool { return b.commitAt(via.zeo, 1) == nil })
		})
		b.t.Logf("%s after %d objects: %v", what, largeTransaction, c)
		if hosts[0].raid == nil {
			b.startHosts(hosts[0])
		}
	}
	// This comes first, because a start would also read the large transactions of the other measurements.
	measure("restart of all hosts", func(_, next *clusterHost) *clusterHost {
		b.cluster.stopAll(b.ctx)
		b.startHosts(b.cluster.hosts...)
		return next
	})
	measure("restart of the leader", func(leader, _ *clusterHost) *clusterHost {
		(&raid{process: leader.raid}).stop(b.ctx, b.t)
		b.startHosts(leader)
		return leader
	})
	measure("failover", func(leader, next *clusterHost) *clusterHost {
		leader.kill(b.ctx)
		return next
	})
	measure("switchover", func(leader, next *clusterHost) *clusterHost {
		if code, text := leader.adminCommand(b.ctx, "switchover", next.name); code != 0 {
			b.t.Fatalf("switchover: %d, %s", code, text)
		}
		return next
	})
}
