//go:build interop && linux

package recoverytests

import (
	"fmt"
	"maps"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// markHalfWay is like mark, but the moment lies between the two halves of the next transaction.
func (h *host) markHalfWay() (string, keys) {
	h.awaitBackup()
	state, next := maps.Clone(h.current), len(h.commits)
	h.awaitBackup()
	at := h.commits[next].first.String()
	h.awaitCommits()
	return at, state
}

func TestServerReturnsToAnEarlierTimeAndBack(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	at, state := h.markHalfWay()
	h.restoreAndReturn(h.find(`to restore, run: (.*)`, h.run(restore+" -at "+at)), state)
}

// The backup of a restored server is a new timeline, whose base has no consistent points.
func TestGoingFurtherBackAfterARestoreSplitsNoTransaction(t *testing.T) {
	t.Parallel()
	for name, command := range map[string]string{"restore": restore + " -yes -at ", "rewind": "zeoraid rewind -config zeoraid.conf -yes -to "} {
		t.Run(name, func(t *testing.T) {
			h := newSite(t, standalone).hosts[0]
			earlier, earlierState := h.markHalfWay()
			later, laterState := h.mark()
			h.awaitBackup()
			since := time.Now()
			h.run(restore + " -yes -at " + later)
			h.expect(laterState, since)
			h.awaitHealthy()
			h.awaitBackup()
			since = time.Now()
			h.run(command + earlier)
			h.expect(earlierState, since)
		})
	}
}

func TestPreviewCountsTransactionsAndChangesNothing(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	at, state := h.mark()
	h.awaitBackup()
	preview := func() {
		// One more transaction has created the root.
		counts := fmt.Sprintf(`  keeps +%d transactions.*\n  discards +%d transactions.* in backend one and backend spare and backup offsite\n`,
			len(state)+1, len(h.current)-len(state))
		h.find(counts+`mirror catalog:(?s:.*)`+counts, h.run(restore+" -at "+at))
	}
	preview()
	stop(h)
	before := h.files("..")
	preview()
	h.run(restore)
	h.run(restore + " -from main/offsite -from catalog/spare")
	if after := h.files(".."); after != before || h.decision() != "" {
		t.Fatalf("a preview has changed\n%s\nto\n%s", before, after)
	}
	h.start("")
	h.expectUnchanged()
	h.find("nothing to restore", h.run(restore+" -yes"))
	h.expectUnchanged()
}

func TestRestoreReachesBehindAPack(t *testing.T) {
	t.Parallel()
	for name, hosts := range map[string]layout{"server": standalone, "cluster": withWitness} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, hosts)
			at, state := s.mark()
			s.mark()
			h := s.awaitHealthy()
			for _, db := range databases() {
				h.run("zeoraid pack -config zeoraid.conf -mirror " + db)
			}
			h.find(`restores +backup offsite`, h.run(restore+" -at "+at))
			h.restoreAndReturn(restore+" -yes -at "+at, state)
		})
	}
}

func TestLostServerIsRestoredFromItsBackups(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	archived, since := h.lose(h)
	h.wipe()
	h.run(restore + " -yes")
	h.start("")
	h.expect(archived, since)
	h.awaitHealthy()
	h.awaitBackup()
}

func TestCopyOfARunningServerCannotTakeItsBackups(t *testing.T) {
	s := newSite(t, standalone)
	s.mark()
	staging := s.newHost("staging")
	staging.install()
	staging.refuse(restore+" -yes", "running|still")
	if state := staging.decision(); state != "" {
		t.Fatalf("the refused restore is %s", state)
	}
	s.expectUnchanged()
	s.awaitBackup()
}

func TestChosenSnapshotIsServedAndTheSavedHistoryReturns(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	h.pause()
	stop(h)
	snapshot := maps.Clone(h.current)
	h.run("cp -a data/spare snapshot")
	h.start("")
	h.mark()
	stop(h)
	h.run("rm -r data/spare")
	h.run("mv snapshot data/spare")

	since := time.Now()
	h.refuse(restore+" -yes -from spare", "-from main/spare -from catalog/spare")
	h.run(restore + " -yes -from main/spare -from catalog/spare")
	h.start("")
	old := h.expect(snapshot, since)
	h.awaitHealthy()

	h.restoreAndReturn(restore+" -yes -from data/one/main/Data.fs.tr0 -from data/one/catalog/Data.fs.tr0", old)
}

func TestAnotherRequestReplacesAHalfInstalledRestore(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	first, firstState := h.mark()
	second, secondState := h.mark()
	third, _ := h.mark()
	since := time.Now()
	h.run(restore + " -yes -at " + first)
	h.expect(firstState, since)
	h.awaitHealthy()
	h.interrupt(root, restore+" -yes -at "+third, step{file: "one/main/Data.fs.installing", nth: 3}).kill()
	since = time.Now()
	h.run(restore + " -yes -at " + second)
	h.start("")
	h.expect(secondState, since)
	h.recoverAll(h)
}

func TestRewindSplitsNoTransaction(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	at, state := h.markHalfWay()
	since := time.Now()
	h.run("zeoraid rewind -config zeoraid.conf -yes -to " + at)
	h.expect(state, since)
}

func TestLeftoverForceRaisesAWarning(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	for i, flags := range []string{"-force one", "-force one", ""} {
		stop(h)
		h.start(flags)
		h.expectUnchanged()
		h.awaitHealthy()
		h.awaitStatus("-force is left over", i == 1)
	}
}

func TestDeletedDirectoriesAreRestoredFromTheSavedFiles(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	h.awaitBackup()
	for _, db := range databases() {
		h.denyArchive(db, true)
	}
	h.awaitCommits()
	h.pause()
	h.run("cp -a data/one kept")
	h.run("sh -c 'rm -r data/one data/spare || rm -rf data/one data/spare'") // the server may save its index or sums meanwhile
	stop(h)
	h.find(`saved the deleted data file.*zeoraid restore -config /`, h.log.String())
	for _, db := range databases() {
		h.denyArchive(db, false)
	}
	h.refuse(restore+" -yes", "the blobs were deleted too")
	h.run("rm kept/main/Data.fs kept/catalog/Data.fs")
	h.run("cp -a kept/. data/one")
	h.run("cp -a kept/. data/spare")
	h.find(`restores +saved history \S+-main-Data.fs.tr0(?s:.*)restores +saved history \S+-catalog-Data.fs.tr0`, h.run(restore+" -yes"))
	h.start("")
	h.expectUnchanged()
	h.find(`action=restore user=root `, h.log.String()) // although the command has become the server's user
}

func TestRelativePathsAreNotRestoredIntoAnotherDirectory(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	stop(h)
	h.run("sed -i 's, " + h.dir + "/data, data,' zeoraid.conf")
	h.start("")
	h.awaitBackup()
	h.spawn(serverUser, "mkdir -p other/etc").succeed()
	h.run("cp zeoraid.conf ../moved.conf")
	h.refuse("env -C other zeoraid restore -yes -config ../../moved.conf", "a server uses its address")
	archived, since := h.lose(h)
	h.refuse("env -C other zeoraid restore -yes -config ../zeoraid.conf", "run: cd "+h.dir+" && zeoraid restore")
	testutil.Must(t, os.Remove(h.dir+"/../moved.conf"))
	h.wipe()
	h.run(restore + " -yes")
	h.start("")
	h.expect(archived, since)
}

// Backends that were disabled one after the other have half of a transaction (rule O12).
func TestStaleBackendsReturnToAConsistentPoint(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	h.awaitBackup()
	state := maps.Clone(h.current)
	for _, db := range databases() {
		h.run("zeoraid disable -config zeoraid.conf -mirror " + db + " spare")
		h.awaitBackup()
	}
	h.restoreAndReturn(restore+" -yes -from main/spare -from catalog/spare", state)
}

func TestRestoreIsTakenBackAfterAPackWithoutABackup(t *testing.T) {
	h := newSite(t, standalone).hosts[0]
	at, state := h.mark()
	stop(h)
	h.run("sed -i '/<backup/,/<.backup/d' zeoraid.conf")
	h.start("")
	h.awaitHealthy()
	since := time.Now()
	back := h.wayBack(h.run(restore + " -yes -at " + at))
	old := h.expect(state, since)
	h.awaitHealthy()
	resume := h.pause()
	ahead := latest(h.commits).last.Time() // as after each restart
	resume()
	testutil.Eventually(t, timeout, pollInterval, "the time of the last commit", func() bool { return time.Now().After(ahead) })
	for _, db := range databases() {
		h.run("zeoraid pack -config zeoraid.conf -mirror " + db)
	}
	h.run("mv data/one/main/Data.fs.old kept")
	h.refuse(restore+" -from data/one/main/Data.fs.tr0", "run: zeoraid log ")
	h.run("mv kept data/one/main/Data.fs.old")
	since = time.Now()
	h.run(back)
	h.expect(old, since)
}
