package histories_test

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	rotSector = 512
	rotMark   = "\xffbad sector"
)

// rotDisk fails the reads of each sector that begins with rotMark. As on a real disk, rewriting it ends that.
type rotDisk struct{ heal.Peers }

// ReadAt implements heal.TestDisk.
func (rotDisk) ReadAt(f *os.File, b []byte, off int64) (int, error) {
	n, err := f.ReadAt(b, off)
	skip := int(off % rotSector)
	sectors := make([]byte, skip+n+len(rotMark))
	if _, err := f.ReadAt(sectors, off-int64(skip)); err != nil && err != io.EOF {
		return 0, err
	}
	for at := 0; n > 0 && at < skip+n; at += rotSector {
		if bytes.HasPrefix(sectors[at:], []byte(rotMark)) {
			good := max(0, at-skip)
			clear(b[good:])
			return good, &os.PathError{Op: "read", Path: f.Name(), Err: syscall.EIO}
		}
	}
	return n, err
}

// damage chooses a victim and damages it, while the mirror runs or is stopped.
func (r *rotRun) damage() {
	synctest.Wait()
	if r.oneIn(3) {
		r.stop()
	}
	r.victim = rotPick(r, r.names[0], rotPick(r, r.names...)) // reads may prefer the first
	r.suspects[r.victim] = true
	for range rotPick(r, 1, 1, 1, 3) {
		r.totals.damages.Add(1)
		r.damageData()
	}
	if r.m == nil {
		r.start()
	}
}

func (r *rotRun) damageData() {
	path, kinds := r.file(r.victim), []string{"flip", "flip", "zero", "misplace"}
	if r.oneIn(3) {
		blobs, err := filepath.Glob(r.blobDir(r.victim) + strings.Repeat("/0x00", 7) + "/*/*.blob")
		r.must("list the blobs", err)
		path, kinds = rotPick(r, blobs...), append(kinds, "cut", "cut")
	}
	if r.badSectors && !r.oneIn(4) {
		kinds = []string{"read error"}
	}
	r.spoil(path, rotPick(r, kinds...))
}

// spoil damages a file at a random place.
func (r *rotRun) spoil(path, kind string) {
	r.rewrite(path, func(data []byte) []byte { return r.spoiled(data, path, kind) })
}

func (r *rotRun) spoiled(data []byte, path, kind string) []byte {
	if len(data) == 0 {
		return data
	}
	at, size := r.rng.IntN(len(data)), rotPick(r, rotSector, 4096)
	for strings.HasSuffix(path, "-sums") && data[at] == 0 && at > 0 { // most of that table is empty
		at--
	}
	block := data[at/size*size : min(len(data), (at/size+1)*size)]
	r.note("DAMAGE: %s at %d of %d bytes, block size %d, in %s", kind, at, len(data), size, strings.TrimPrefix(path, r.dir))
	switch kind {
	case "flip":
		data[at] ^= 1 << r.rng.IntN(8)
	case "zero":
		clear(block)
	case "misplace":
		copy(block, data[r.rng.IntN(len(data))/size*size:])
	case "cut":
		data = data[:rotPick(r, 0, at, at)]
	case "read error":
		clear(block)
		for i := 0; i < len(block); i += rotSector {
			copy(block[i:], rotMark)
		}
	}
	return data
}

// rewrite changes a file in place, and keeps its modification time.
func (r *rotRun) rewrite(path string, change func([]byte) []byte) {
	info, err := os.Stat(path)
	r.must("damage", err)
	data, err := os.ReadFile(path)
	r.must("damage", err)
	r.must("damage", os.Chmod(path, 0o600)) // blobs are read-only
	r.must("damage", os.WriteFile(path, change(data), 0o600))
	r.must("damage", os.Chtimes(path, time.Time{}, info.ModTime()))
}

// damageSums damages a file of sums. That is no reason for an alarm, and a verification replaces them.
func (r *rotRun) damageSums() {
	name := rotPick(r, r.names...)
	path := rotPick(r, r.logSums(name), r.blobSums(name))
	if synctest.Wait(); path == r.logSums(name) || r.oneIn(2) {
		r.stop()
	}
	r.spoil(path, rotPick(r, "flip", "zero", "misplace", "cut"))
	if r.m == nil {
		r.start()
	}
	r.readRevisions(r.m)
	r.settle()
}

// damageBeforeAdoption damages data that has no sums. Readers may get that damage, and the mirror may
// refuse to start or to verify, but the intact copy must stay so.
func (r *rotRun) damageBeforeAdoption() {
	victim := r.rng.IntN(2)
	r.victim = r.names[victim]
	r.damageData()
	for range 2 {
		if err := r.tryStart(); err != nil {
			r.note("refused: %v", err)
			break
		}
		ctx, cancel := context.WithTimeout(r.ctx, 20*time.Second)
		testutil.Poll(ctx, time.Second, func() bool { s := r.m.Status().Scrub; return s != nil && s.Runs > 0 })
		cancel()
		report, err := r.m.Verify(r.ctx, raidstorage.VerifyOptions{Blobs: true, Repair: true, NoReferences: true})
		r.note("verification: %v, %v", err, report.Listed)
		r.must("close", r.m.Close())
		r.m = nil
	}
	r.checkAlone(r.names[1-victim])
}
