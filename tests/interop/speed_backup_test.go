//go:build interop && compare

package interop_test

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// cost is what one or more commands consumed.
type cost struct {
	elapsed, cpu time.Duration
	written      time.Duration // for a backup, the part of elapsed before it is read back
	peakMB       int64
}

func (c cost) String() string {
	return fmt.Sprintf("%5.2f s, CPU %5.2f s, %3d MB", c.elapsed.Seconds(), c.cpu.Seconds(), c.peakMB)
}

// backupBench measures commands on one database.
type backupBench struct {
	t          *testing.T
	ctx        context.Context
	program    string
	site, work string // the directories of the database and of the results
}

// newBackupBench creates a database, unless RAIDSTORAGE_SITES names a directory that has it from an
// earlier run.
func newBackupBench(t *testing.T, scale float64) *backupBench {
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(max(scale, 1)*15)*time.Minute)
	t.Cleanup(cancel)
	b := &backupBench{t: t, ctx: ctx, program: build(ctx, t), work: t.TempDir()}
	b.site = filepath.Join(cmp.Or(os.Getenv("RAIDSTORAGE_SITES"), t.TempDir()), fmt.Sprint("site-", scale))
	if _, err := os.Stat(b.site); err != nil {
		b.run([]string{"rm", "-rf", b.site + ".new"},
			[]string{testutil.Python(t), "testdata/site_database.py", "make", b.site + ".new", fmt.Sprint(scale)},
			[]string{"mv", b.site + ".new", b.site})
	}
	return b
}

// run runs commands one after another.
func (b *backupBench) run(commands ...[]string) (c cost) {
	b.t.Helper()
	syscall.Sync() // so that they do not pay for earlier writes
	started := time.Now()
	for _, args := range commands {
		cmd := exec.CommandContext(b.ctx, args[0], args[1:]...)
		p := start(b.t, cmd)
		go io.Copy(io.Discard, p.stdout)
		c.peakMB = max(c.peakMB, peakMemory(p)>>10)
		p.wait(b.ctx, b.t)
		c.cpu += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	}
	c.elapsed = time.Since(started)
	return c
}

// peakMemory samples the anonymous memory of p, in KiB, until it ends. The peak that the kernel
// records includes the pages of mapped files, which it can drop at any time.
func peakMemory(p *process) (peak int64) {
	for tick := time.Tick(20 * time.Millisecond); ; {
		select {
		case <-p.Done():
			return peak
		case <-tick:
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
			_, rest, _ := bytes.Cut(status, []byte("RssAnon:"))
			var now int64
			fmt.Sscan(string(rest), &now)
			peak = max(peak, now)
		}
	}
}

// fresh returns an empty directory for results.
func (b *backupBench) fresh(name string) string {
	dir := filepath.Join(b.work, name)
	if err := cmp.Or(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		b.t.Fatal(err)
	}
	return dir
}

// size returns the bytes in the files below a directory of results.
func (b *backupBench) size(name string) (total float64) {
	fs.WalkDir(os.DirFS(b.work), name, func(_ string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if info, err := d.Info(); err == nil {
				total += float64(info.Size())
			}
		}
		return nil
	})
	return total
}

func (b *backupBench) newArchive() string {
	dir := b.fresh("archive")
	if _, err := archive.Init(b.ctx, archive.Dir(dir), archive.Options{}); err != nil {
		b.t.Fatal(err)
	}
	return dir
}

func (b *backupBench) repozo(args ...string) []string {
	return append([]string{testutil.Python(b.t), "-m", "ZODB.scripts.repozo", "--repository", b.work + "/repozo/records"}, args...)
}

// backup also measures when the manifest completed the archive. The command then reads the archive
// back, which repozo does not.
func (b *backupBench) backup() cost {
	dir := b.newArchive()
	c := b.run([]string{b.program, "copy", "-blob-dir", b.site + "/blobs", b.site + "/Data.fs", dir})
	ended := time.Now()
	manifests, _ := filepath.Glob(dir + "/base/*/manifest.json")
	if len(manifests) != 1 {
		b.t.Fatalf("the archive has the manifests %q, want one", manifests)
	}
	info, err := os.Stat(filepath.Dir(manifests[0]))
	if err != nil {
		b.t.Fatal(err)
	}
	c.written = c.elapsed - ended.Sub(info.ModTime())
	return c
}

func (b *backupBench) peerBackup() cost {
	dir := b.fresh("repozo")
	b.fresh("repozo/records")
	return b.run(b.repozo("--backup", "--gzip", "--file", b.site+"/Data.fs"), []string{"cp", "-a", b.site + "/blobs", dir})
}

func (b *backupBench) restore() cost {
	dir := b.fresh("restored")
	return b.run([]string{b.program, "restore", "-blob-dir", dir + "/blobs", b.work + "/archive", dir + "/Data.fs"})
}

// peerRestore ends with a sync, because zeoraid's result is durable too.
func (b *backupBench) peerRestore() cost {
	dir := b.fresh("recovered")
	return b.run(b.repozo("--recover", "--output", dir+"/Data.fs"), []string{"cp", "-a", b.work + "/repozo/blobs", dir}, []string{"sync", "-f", dir})
}

func (b *backupBench) copy() cost {
	dir := b.fresh("copy")
	return b.run([]string{b.program, "copy", "-blob-dir", b.site + "/blobs", "-dest-blob-dir", dir + "/blobs", b.site + "/Data.fs", dir + "/Data.fs"})
}

func (b *backupBench) peerCopy() cost {
	return b.run([]string{testutil.Python(b.t), "testdata/site_database.py", "copy", b.site, b.fresh("copy")})
}

// compare runs ours and the peer by turns, logs the medians by elapsed time, and returns ours.
func (b *backupBench) compare(what string, rounds int, ours, peer func() cost) cost {
	var costs [2][]cost
	for range rounds {
		costs[0], costs[1] = append(costs[0], ours()), append(costs[1], peer())
	}
	for _, c := range costs {
		slices.SortFunc(c, func(a, b cost) int { return cmp.Compare(a.elapsed, b.elapsed) })
	}
	own, other := costs[0][rounds/2], costs[1][rounds/2]
	b.t.Logf("%-8s %v; peer %v; %s", what, own, other, ratios(own, other))
	if own.written != 0 {
		b.t.Logf("%-8s %5.2f s until it is written; ratio %.3f", what, own.written.Seconds(), own.written.Seconds()/other.elapsed.Seconds())
	}
	return own
}

func ratios(a, b cost) string {
	return fmt.Sprintf("ratio %.2f, of CPU %.2f", a.elapsed.Seconds()/b.elapsed.Seconds(), a.cpu.Seconds()/b.cpu.Seconds())
}

func backupScale(t *testing.T) float64 {
	scale, err := strconv.ParseFloat(cmp.Or(os.Getenv("RAIDSTORAGE_SCALE"), "1"), 64)
	if err != nil || scale <= 0 {
		t.Fatal("RAIDSTORAGE_SCALE must be a positive number")
	}
	return scale
}

// TestSpeedOfBackups measures backup, restore and copy beside ZODB's tools. RAIDSTORAGE_SCALE
// multiplies the size of the database.
func TestSpeedOfBackups(t *testing.T) {
	scale := backupScale(t)
	b, small := newBackupBench(t, scale), newBackupBench(t, scale/10)
	backup := b.compare("backup", 3, b.backup, b.peerBackup)
	ours, peer := b.size("archive"), b.size("repozo")
	records, peerRecords := ours-b.size("archive/blobs"), b.size("repozo/records")
	t.Logf("size     %.0f MB; peer %.0f MB; ratio %.2f. Without blobs: %.0f MB; peer %.0f MB; ratio %.2f",
		ours/1e6, peer/1e6, ours/peer, records/1e6, peerRecords/1e6, records/peerRecords)
	restore := b.compare("restore", 3, b.restore, b.peerRestore)
	copied := b.compare("copy", 3, b.copy, b.peerCopy)
	growth := func(what string, full, tenth cost) {
		t.Logf("%-8s at a tenth of the size %v; %s", what, tenth, ratios(full, tenth))
	}
	growth("backup", backup, small.backup())
	growth("restore", restore, small.restore())
	growth("copy", copied, small.copy())
}
