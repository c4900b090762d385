//go:build long || interop

package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// pairArchives returns a directory with the new archives 1 and 2.
func pairArchives(t *testing.T) string {
	dir := t.TempDir()
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/1")
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/2")
	return dir
}

// pairMachine is like emptyMachine, for the mirrors 1 and 2. archives may be empty.
func pairMachine(t *testing.T, archives string) string {
	dir, text := t.TempDir(), "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	for _, name := range []string{"1", "2"} {
		text += "<raidstorage " + name + ">\nwrite-quorum 1\n"
		if archives != "" {
			text += restoringSection(archives+"/"+name, shortClaim) + "\n"
		}
		for _, backend := range []string{"a", "b"} {
			text += fmt.Sprintf("<filestorage %s>\npath %s/%s%[1]s/Data.fs\n</filestorage>\n", backend, dir, name)
			testutil.Must(t, os.Mkdir(dir+"/"+name+backend, 0o700))
		}
		text += "</raidstorage>\n"
	}
	testutil.Must(t, os.WriteFile(dir+"/zeo.conf", []byte(text), 0o600))
	return dir
}

// pairClient commits to the databases 1 and 2 as ZODB does.
type pairClient []*zeoclient.Storage

func dialPair(t *testing.T, address string) (p pairClient) {
	for _, name := range []string{"1", "2"} {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, Storage: name})
		testutil.Must(t, err)
		t.Cleanup(func() { c.Close() })
		p = append(p, c)
	}
	return p
}

// commit sets an object in all databases of p.
func (p pairClient) commit(ctx context.Context, oid storage.OID, value string) (tids [2]storage.TID, err error) {
	var txns []storage.Txn
	for _, c := range p {
		old, _ := c.LoadBefore(ctx, oid, storage.MaxTID)
		txn, err := c.Begin(ctx, storage.Meta{})
		if err == nil {
			defer txn.Abort(ctx)
			err = txn.Store(ctx, oid, old.Serial, []byte(storagetest.Pickled(value)))
		}
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if txns = append(txns, txn); err != nil {
			return tids, err
		}
	}
	for i := 0; i < len(txns) && err == nil; i++ {
		tids[i], err = txns[i].Finish(ctx)
	}
	return tids, err
}

func (p pairClient) set(t *testing.T, oid storage.OID, value string) [2]storage.TID {
	t.Helper()
	tids, err := p.commit(t.Context(), oid, value)
	testutil.Must(t, err)
	return tids
}

func wantRoots(t *testing.T, address string, values ...string) {
	t.Helper()
	for i, c := range dialPair(t, address) {
		if r, err := c.LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || string(r.Data) != storagetest.Pickled(values[i]) {
			t.Fatalf("database %d has %q (%v), want %s", i+1, r.Data, err, values[i])
		}
	}
}

// awaitPair waits until the archives reach the tids other than 0, and returns their histories.
func awaitPair(t *testing.T, archives string, tids [2]storage.TID) (all [2]*archive.Point) {
	t.Helper()
	for i, tid := range tids {
		if tid == 0 {
			continue
		}
		a, err := archive.Open(t.Context(), archive.Dir(fmt.Sprint(archives, "/", i+1)), archive.Options{})
		testutil.Must(t, err)
		awaitCondition(t, "the backup", func() bool {
			all[i], err = a.Resolve(t.Context(), archive.Target{FullHistory: true})
			return err == nil && all[i].TID >= tid
		})
	}
	return all
}

// splitArchives returns the archives of a lost server. Both have the root "whole", and only the first has
// its part of a later transaction.
func splitArchives(t *testing.T) string {
	archives := pairArchives(t)
	s, stop := serveMachine(t, pairMachine(t, archives))
	p := dialPair(t, s.zeo)
	p.set(t, 1, "data")
	awaitPair(t, archives, p.set(t, 0, "whole"))
	testutil.Must(t, os.Rename(archives+"/2", archives+"/away"), os.WriteFile(archives+"/2", nil, 0o600))
	awaitPair(t, archives, [2]storage.TID{p.set(t, 0, "half")[0]})
	stop()
	testutil.Must(t, os.Remove(archives+"/2"), os.Rename(archives+"/away", archives+"/2"))
	return archives
}

// Without rule O12: One archive has uploaded its half of a transaction, and the other has not. The
// restored database refers to an object that the other one lacks.
func TestRestoreIfMissingKeepsTransactionsWhole(t *testing.T) {
	t.Parallel()
	for _, done := range []string{"", "1", "2"} {
		t.Run("interrupted after "+done, func(t *testing.T) {
			t.Parallel()
			archives := splitArchives(t)
			dir := pairMachine(t, archives)
			if done != "" { // the other mirror cannot create its file
				obstacle := dir + "/" + strings.Trim("12", done) + "a/Data.fs.partial.lock"
				testutil.Must(t, os.Mkdir(obstacle, 0o700))
				wantRefusedStart(t, dir, "restored from the backup")
				testutil.Must(t, os.RemoveAll(obstacle))
			}
			s, stop := serveMachine(t, dir)
			wantRoots(t, s.zeo, "whole", "whole")
			if done != "1" && !strings.Contains(s.log.String(), "transactions=1 ") {
				t.Errorf("the omitted transaction was not logged:\n%s", s.log)
			}
			// The new timeline has points too, and an idle database does not hold back the other.
			p := dialPair(t, s.zeo)
			tids := p.set(t, 0, "later")
			tids[0] = p[:1].set(t, 0, "alone")[0]
			awaitPair(t, archives, tids)
			awaitCondition(t, "a point in the status", func() bool {
				_, out, _ := runCommand(t, "backup", "status", "-admin", s.admin)
				return strings.Contains(out, "consistent point")
			})
			stop()
			s, _ = serveMachine(t, pairMachine(t, archives))
			wantRoots(t, s.zeo, "alone", "later")
		})
	}
}

// pairWriters commits until stop is called, which returns the transactions over both databases.
func pairWriters(t *testing.T, addresses ...string) (await func(commits int64), stop func() [][2]storage.TID) {
	var group sync.WaitGroup
	var stopped atomic.Bool
	var count atomic.Int64
	var mu sync.Mutex
	var all [][2]storage.TID
	for i := range 6 {
		p, random := dialPair(t, addresses[i%len(addresses)]), rand.New(rand.NewPCG(seeded.Seed(t), uint64(i)))
		p.set(t, storage.OID(1+i), "")
		group.Go(func() {
			for !stopped.Load() {
				targets := []pairClient{p, p, p, p[:1], p[1:]}[random.IntN(5)]
				tids, err := targets.commit(context.Background(), storage.OID(1+i), fmt.Sprint(count.Add(1)))
				if err != nil && !errtype.Is[*storage.ConflictError](err) {
					t.Error(err)
					return
				}
				if mu.Lock(); tids[1] != 0 {
					all = append(all, tids)
				}
				mu.Unlock()
			}
		})
	}
	stop = func() [][2]storage.TID { stopped.Store(true); group.Wait(); return all }
	t.Cleanup(func() { stop() })
	return func(n int64) {
		n += count.Load()
		awaitCondition(t, "commits", func() bool { return count.Load() >= n })
	}, stop
}

func wantUnsplit(t *testing.T, p points.Point, commits [][2]storage.TID) {
	t.Helper()
	for _, c := range commits {
		if (c[0] <= p["1"]) != (c[1] <= p["2"]) {
			t.Fatalf("point %v splits transaction %v", p, c)
		}
	}
}

// wantArchivedPoints checks all points in the archives, which must include the last of the commits.
func wantArchivedPoints(t *testing.T, archives string, commits [][2]storage.TID) {
	t.Helper()
	last, found, n := commits[len(commits)-1], false, 0
	for _, history := range awaitPair(t, archives, last) {
		testutil.Must(t, history.ConsistentPoints(t.Context(), func(_ storage.TID, p points.Point) bool {
			wantUnsplit(t, p, commits)
			found, n = found || maps.Equal(p, points.Point{"1": last[0], "2": last[1]}), n+len(p)/2
			return true
		}))
	}
	if t.Logf("%d points for %d transactions", n, len(commits)); !found {
		t.Error("the last commit is no point")
	}
}

// followRewind runs a rewind without a warning of inconsistency, and returns the point in its hint.
func followRewind(t *testing.T, address string, args ...string) string {
	t.Helper()
	status, out, errs := runCommand(t, append([]string{"rewind", "-admin", address}, args...)...)
	hint := regexp.MustCompile(`-to (\S+) -yes\n`).FindStringSubmatch(out + errs)
	if status != exitClean || hint == nil || strings.Contains(errs, points.Unknown) {
		t.Fatalf("rewind %v: status %d\n%s%s", args, status, out, errs)
	}
	return hint[1]
}

func TestPointsAndRewindsSplitNoTransactionOfRunningClients(t *testing.T) {
	t.Parallel()
	archives := pairArchives(t)
	s, _ := serveMachine(t, pairMachine(t, archives))
	p := dialPair(t, s.zeo)
	p.set(t, 0, "good")
	await, stop := pairWriters(t, s.zeo)
	await(300)
	half := p.set(t, 0, "bad")[0]
	cuts := []string{followRewind(t, s.admin, "-to", half.String())}
	wantRoots(t, s.zeo, "bad", "bad")
	for i := range 10 { // each rewind reverts the one before
		await(20)
		cuts = append(cuts, followRewind(t, s.admin, "-yes", "-to", cuts[i]))
		want := []string{"good", "bad"}[i%2]
		wantRoots(t, s.zeo, want, want)
	}
	commits := stop()
	for _, text := range cuts {
		cut, err := points.Parse(text)
		testutil.Must(t, err)
		wantUnsplit(t, cut, commits)
	}
	wantArchivedPoints(t, archives, append(commits, p.set(t, 100, "last")))
}

func TestRewindOfSeveralMirrorsWarnsOrRefuses(t *testing.T) {
	t.Parallel()
	for _, archives := range []string{"", pairArchives(t)} {
		dir := pairMachine(t, archives)
		s, stop := serveMachine(t, dir)
		rewind := func(status int, text, args string) {
			t.Helper()
			expectOutput(t, status, text, strings.Fields("rewind -admin "+s.admin+" "+args)...)
		}
		p := dialPair(t, s.zeo)
		good, bad := p.set(t, 0, "good"), p.set(t, 0, "bad")
		half, point := "-to "+bad[0].String(), fmt.Sprintf("-to 1=%v,2=%v", good[0], good[1])
		rewind(0, "mirror 1 returns to "+good[0].String(), half)
		rewind(0, "warning: the other mirrors keep", "-mirror 1 "+half)
		rewind(0, "belongs to mirror 1", "-mirror 2 "+half)
		rewind(3, "omit -mirror", "-yes -mirror 2 "+point)
		rewind(3, "no transaction of mirror 2", "-yes -to 1="+good[0].String())
		rewind(3, "expected MIRROR=TID", "-yes -to 1=")
		want := points.Unknown
		if archives != "" {
			awaitPair(t, archives, bad)
			want = point
		}
		stop()
		s, _ = serveMachine(t, dir)
		rewind(0, want, half)
		dialPair(t, s.zeo)[1:].set(t, 0, "alone")
		rewind(0, "mirror 2: rewound", "-yes -to "+bad[1].String())
		expectOutput(t, 0, "", "pack", "-admin", s.admin, "-mirror", "2", "-yes", "-ignore-backup")
		rewind(3, "mirror 2", "-yes "+point)
		wantRoots(t, s.zeo, "bad", "bad")
	}
}

func TestClusterRecordsPointsThroughStandbysAndLeaders(t *testing.T) {
	t.Parallel()
	s, archives := newSite(t, 158), pairArchives(t)
	second := "<raidstorage 2>\nstate-dir $(STATE)2\n"
	for _, host := range []string{"one", "two"} {
		second += fmt.Sprintf("<filestorage of-%s>\nhost %[1]s\npath %s/%[1]s/2.fs\n</filestorage>\n", host, s.dir)
	}
	addKey(t, s.conf, "</raidstorage>", second+"</raidstorage>")
	for _, name := range []string{"1", "2"} {
		addKey(t, s.conf, "<raidstorage "+name+">", "<backup main>\nurl "+archives+"/"+name+"\ninterval 50ms\n</backup>")
	}
	s.start("one", nil)
	s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("two", "2 of 2 backends in sync")
	s.awaitServing("two")
	p := dialPair(t, s.ports["two zeo"])
	awaitPair(t, archives, p.set(t, 0, "good"))
	bad := p.set(t, 0, "bad")
	awaitPair(t, archives, bad)
	await, stop := pairWriters(t, s.ports["one zeo"], s.ports["two zeo"])
	await(100)
	commits := stop()
	s.await("a switchover", func() bool {
		status, _, _ := runCommand(t, "switchover", "-admin", s.ports["one admin"])
		return status == exitClean
	})
	wantArchivedPoints(t, archives, append(commits, p.set(t, 100, "last")))
	followRewind(t, s.ports["one admin"], "-yes", "-to", bad[0].String())
	wantRoots(t, s.ports["two zeo"], "good", "good")
}
