package histories_test

import (
	"bytes"
	"os"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
)

// checkProtection is the oracle Protection. The status 0 and full coverage return without an operator. Then no
// reader gets a bit that is flipped in the log or a blob of one backend, and a verification repairs it.
func (r *protRun) checkProtection() {
	r.awaitHealth()
	victim := protPick(r, r.full()...)
	blobs := r.blobs()
	r.rng.Shuffle(len(blobs), func(i, j int) { blobs[i], blobs[j] = blobs[j], blobs[i] })
	blobs = blobs[:min(len(blobs), protPick(r, 1, 1, 1, 2, 2, len(blobs)))]

	r.totals.damages.Add(1)
	saved := len(savedlog.List(r.file(victim)))
	intact := map[string][]byte{r.file(victim): r.flip(victim, r.file(victim))}
	for _, b := range blobs {
		if path := r.blobFile(victim, b); !r.isLinkedTo(path, intact) {
			intact[path] = r.flip(victim, path)
		}
	}
	for _, b := range r.blobs() { // an undo shares the file of an earlier revision
		if path := r.blobFile(victim, b); r.isLinkedTo(path, intact) {
			intact[path] = []byte(b.data)
		}
	}
	isRepaired := func() bool {
		for path, want := range intact {
			if got, _ := os.ReadFile(path); !bytes.Equal(got, want) {
				return false
			}
		}
		return true
	}

	if !r.oneIn(4) {
		for _, b := range blobs {
			r.wantBlob(b)
		}
		r.readAll()
	}
	// A verification also ends states that the next step should meet, such as doubt about the sums.
	if isRepaired() && r.oneIn(2) {
		r.note("the readers have repaired everything")
	} else if clean := r.verify(raidstorage.VerifyOptions{}); !clean || !isRepaired() { // without Repair, only sums decide
		r.awaitResync(victim, saved)
	}
	r.awaitHealth()
}

// awaitResync accepts that a backend which cannot rebuild a block from the others is copied again. The resync
// of a log that another program has written needs an operator (rule Q6).
func (r *protRun) awaitResync(victim string, savedLogs int) {
	r.totals.departures.Add(1)
	r.await(func(raidstorage.Status) string {
		if r.rollBack(); len(savedlog.List(r.file(victim))) == savedLogs {
			return "the flipped bits are not repaired"
		}
		return ""
	})
	r.awaitHealth()
	r.mustVerify(raidstorage.VerifyOptions{})
	r.readAll()
}

// flip changes a random bit of a file as a disk would, and returns the former contents.
func (r *protRun) flip(backend, path string) (intact []byte) {
	synctest.Wait()
	intact = r.read(path)
	info, data, at := r.stat(path), bytes.Clone(intact), r.rng.IntN(len(intact))
	for protIsUnused(path, intact, at) {
		at = r.rng.IntN(len(intact))
	}
	data[at] ^= 1 << r.rng.IntN(8)
	r.note("FLIP: %#02x to %#02x at %d of %d bytes in %s%s", intact[at], data[at], at, len(data), r.short(path), protLocate(path, intact, at))
	r.release(path) // the entry of the flipped file takes over
	r.overwrite(path, data)
	r.must("flip", os.Chtimes(path, time.Time{}, info.ModTime()))
	r.placed = append(r.placed, protPlaced{backend: backend, path: path, data: data, flipped: true, at: at})
	return intact
}

func (r *protRun) isLinkedTo(path string, others map[string][]byte) bool {
	for other := range others {
		if os.SameFile(r.stat(path), r.stat(other)) {
			return true
		}
	}
	return false
}
