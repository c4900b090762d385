package histories_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/storage"
)

// protPlaced is a file of a backend as the test has left it.
type protPlaced struct {
	backend, path string
	data          []byte
	flipped       bool // only the byte at the offset at is the test's
	at            int
}

func (p protPlaced) isLog() bool { return filepath.Base(p.path) == "Data.fs" }

// isIn reports whether a file with these contents has all of p. A log may have grown.
func (p protPlaced) isIn(file []byte) bool {
	return bytes.HasPrefix(file, p.data) && (p.isLog() || len(file) == len(p.data))
}

func (p protPlaced) isInPlace() bool {
	file, _ := os.ReadFile(p.path)
	return p.isIn(file)
}

// isBlockIn reports whether a Data.fs.damagedN has the block with the flipped bit. Blocks do not count for a log that
// was put in place as a whole: with some of them replaced, it is neither that database nor the previous one.
func (p protPlaced) isBlockIn(file []byte) bool {
	_, rest, _ := bytes.Cut(file, []byte("\n"))
	for p.flipped && p.isLog() {
		var offset, length int
		line, after, _ := bytes.Cut(rest, []byte("\n"))
		if _, err := fmt.Sscanf(string(line), "offset %d length %d", &offset, &length); err != nil || length >= len(after) {
			break
		}
		if offset <= p.at && p.at < offset+length && bytes.HasPrefix(p.data[offset:], after[:length]) {
			return true
		}
		rest = after[length+1:]
	}
	return false
}

// checkConservation is the oracle Conservation. Every file that the test has put in place is still there, whether
// the mirror serves or refuses it, or is kept among the old files that its backend lists.
func (r *protRun) checkConservation() {
	synctest.Wait()
	kept := make(map[string][][]byte)
	for _, p := range r.placed {
		if p.isInPlace() {
			continue
		}
		if kept[p.backend] == nil {
			kept[p.backend] = r.readOldFiles(p.backend)
		}
		if !slices.ContainsFunc(kept[p.backend], func(file []byte) bool { return p.isIn(file) || p.isBlockIn(file) }) {
			r.fatalf("the %d bytes that were put in %s (flipped: %v, at %d) are gone; old files: %v", len(p.data), r.short(p.path), p.flipped, p.at, r.oldFiles(p.backend))
		}
	}
}

func (r *protRun) oldFiles(backend string) []storage.OldFile {
	if r.m != nil {
		if room, err := r.m.AskRoom(r.ctx, backend, false); err == nil && room.OldFiles != nil {
			return *room.OldFiles
		}
	}
	return *olddata.New(r.file(backend), r.blobDir(backend), "").List(r.ctx) // it is not open
}

// readOldFiles omits what the next pack deletes.
func (r *protRun) readOldFiles(backend string) (files [][]byte) {
	for _, old := range r.oldFiles(backend) {
		if old.Kind != olddata.Packed {
			r.walk(old.Path, func(path string, info fs.FileInfo) {
				if info.Mode().IsRegular() {
					files = append(files, r.read(path))
				}
			})
		}
	}
	return files
}

// place replaces a file of a backend as an operator would, and enters it for the oracle.
func (r *protRun) place(backend, path string, data []byte) {
	r.release(path)
	r.replace(path, data)
	r.placed = append(r.placed, protPlaced{backend: backend, path: path, data: data})
}

// wantInPlace checks that the mirror has not replaced a file, even if it has kept a copy.
func (r *protRun) wantInPlace(path string, data []byte) {
	if !(protPlaced{path: path, data: data}).isInPlace() {
		r.fatalf("the mirror has overwritten %s", r.short(path))
	}
}

// release permits the removal of the files at or below path that are still in place.
func (r *protRun) release(path string) {
	r.placed = slices.DeleteFunc(r.placed, func(p protPlaced) bool { return strings.HasPrefix(p.path, path) && p.isInPlace() })
}

// forget is for a backend whose files an operator deletes, including the old ones.
func (r *protRun) forget(backend string) {
	r.placed = slices.DeleteFunc(r.placed, func(p protPlaced) bool { return p.backend == backend })
}
