package histories_test

// This file has the steps in which an operator changes a blob file.

import (
	"errors"
	"os"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// protChange is a blob whose files have been given other contents.
type protChange struct {
	protBlob
	now []byte
}

func (r *protRun) otherContents(b protBlob) []byte {
	now := append([]byte("REDACTED"), r.letters(9000)...)
	if r.oneIn(3) {
		now = []byte(b.data)
		now[r.rng.IntN(len(now))] ^= ' '
	}
	return now
}

func (r *protRun) changeBlob(b protBlob, now []byte, names ...string) protChange {
	r.perhapsStopped(func() {
		r.note("the blob of %v at %v gets %d bytes for its %d on %v", b.oid, b.tid, len(now), len(b.data), names)
		for _, name := range names {
			r.place(name, r.blobFile(name, b), now)
		}
	})
	r.await(protOutOfSync)
	return protChange{b, now}
}

// wantRepaired checks that readers and a verification take the change on one backend for damage.
func (r *protRun) wantRepaired(c protChange, name string) {
	if !r.oneIn(3) {
		r.wantBlob(c.protBlob)
	}
	r.wantRepairedBy(raidstorage.VerifyOptions{}, c, name)
}

func (r *protRun) wantRepairedBy(opts raidstorage.VerifyOptions, c protChange, name string) {
	r.mustVerify(opts)
	if got := r.read(r.blobFile(name, c.protBlob)); string(got) != c.data {
		r.fatalf("the blob is not repaired: it has %d bytes, want %d", len(got), len(c.data))
	}
}

func (r *protRun) replaceBlobOnOne() {
	b, name := protPick(r, r.blobs()...), protPick(r, r.full()...)
	r.wantRepaired(r.changeBlob(b, r.otherContents(b), name), name)
}

// newBlob returns a blob whose length was recorded at its commit.
func (r *protRun) newBlob() protBlob {
	r.commitBlobs()
	r.awaitHealth()
	blobs := r.blobs()
	return blobs[len(blobs)-1]
}

func (r *protRun) padBlob() {
	b, name := protPick(r, r.blobs()...), protPick(r, r.full()...)
	r.wantRepaired(r.changeBlob(b, []byte(b.data+"\x00\x00\x00"), name), name)
}

// extendBlob checks that the mirror asks for a decision, however the blob has got its sums.
func (r *protRun) extendBlob() {
	if r.oneIn(2) {
		r.stop()
		for _, name := range r.names {
			r.remove(r.table(name))
		}
		r.start()
		r.awaitHealth()
	}
	b, name := protPick(r, r.blobs()...), protPick(r, r.full()...)
	c := r.changeBlob(b, append([]byte(b.data), r.letters(100)...), name)
	r.wantBlob(b)
	r.verify(raidstorage.VerifyOptions{})
	r.wantUndecided(c, name)
	r.takeBlobBack(c, name)
}

// replaceBlobOnAll returns while the mirror waits for a decision.
func (r *protRun) replaceBlobOnAll() protChange {
	r.mustVerify(raidstorage.VerifyOptions{}) // until then, the sums of a restored log yield to the backends
	b := protPick(r, r.blobs()...)
	now := r.otherContents(b)
	if r.oneIn(5) {
		now = append([]byte(b.data), r.letters(100)...)
	}
	c := r.changeBlob(b, now, r.full()...)
	read := func() {
		got, err := mirrorfixture.ReadBlob(r.m.OpenBlob(r.ctx, b.oid, b.tid))
		isAsRuled := err == nil && got == string(now)
		if len(now) == len(b.data) { // rule Q2 takes that for damage
			refusal, ok := errors.AsType[*heal.ConfinedError](err)
			isAsRuled = got == "" && ok && refusal.Unreadable
		}
		if r.backup != nil || r.follower != "" || !isAsRuled {
			r.wantBlob(b)
		}
	}
	verify := func() { r.verify(raidstorage.VerifyOptions{Repair: r.oneIn(2)}) }
	scrub := func() { r.within(10*time.Second, func(raidstorage.Status) string { return "a scrub may start" }) }
	restart := func() { r.stopOrKill(); r.start(); r.await(protOutOfSync) }
	for range r.rng.IntN(3) {
		protPick(r, read, verify, scrub, restart)()
	}
	read()
	r.wantUndecided(c, r.full()...)
	verify()
	r.wantUndecided(c, r.full()...)
	return c
}

func (r *protRun) wantUndecided(c protChange, names ...string) {
	for _, name := range names {
		r.wantInPlace(r.blobFile(name, c.protBlob), c.now)
	}
	if !r.warnsOfDamage() {
		r.fatalf("no warning asks for a decision about the blob")
	}
}

func (r *protRun) acceptBlob(c protChange) {
	r.mustVerify(raidstorage.VerifyOptions{AcceptDamage: true})
	r.editModel(func() { r.replace(r.blobFile(protModel, c.protBlob), c.now) })
	c.data = string(c.now)
	r.wantBlob(c.protBlob)
	if r.follower != "" { // nothing verifies its blobs
		r.retire(r.follower)
		r.add(true)
	}
}

// takeBlobBack puts the committed contents back, or removes the files so that the backup restores them.
func (r *protRun) takeBlobBack(c protChange, names ...string) {
	removes := r.backup != nil && r.oneIn(2)
	r.note("take the blob back; from the backup: %v", removes)
	for _, name := range names {
		path := r.blobFile(name, c.protBlob)
		if r.release(path); removes {
			r.must("remove", os.Remove(path))
		} else {
			r.place(name, path, []byte(c.data))
		}
	}
	r.mustVerify(raidstorage.VerifyOptions{Repair: removes})
	r.wantBlob(c.protBlob)
}
