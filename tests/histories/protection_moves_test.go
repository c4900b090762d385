package histories_test

// This file has the steps in which a site moves without its sums, and the copy of a blob is interrupted or decays.

import (
	"os"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
)

// moveWithoutSums leaves the backends with only their logs and blobs, and gives some of them other contents for one blob.
func (r *protRun) moveWithoutSums(spoil func(data string) string, victims func() []string) (protChange, []string) {
	if r.follower != "" { // nothing verifies its blobs
		r.retire(r.follower)
		r.follower = ""
	}
	b, names := r.newBlob(), victims()
	c := protChange{b, []byte(spoil(b.data))}
	r.checkBackup()
	r.stop()
	r.note("move without sums; the blob of %v at %v arrives on %v with %d of %d bytes", b.oid, b.tid, names, len(c.now), len(b.data))
	for _, name := range r.names {
		if r.remove(r.file(name)+".*sums", r.file(name)+".index"); slices.Contains(names, name) {
			r.place(name, r.blobFile(name, b), c.now)
		}
	}
	r.startOrForce()
	r.await(protOutOfSync)
	return c, names
}

func (r *protRun) cutShort(data string) string { return data[:r.rng.IntN(len(data))] }

func (r *protRun) decayed(data string) string {
	return protPick(r, r.cutShort(data), data+"\x00\x00", string(data[0]^' ')+data[1:])
}

// interruptCopyToOne checks that readers and a repair prefer the whole copy, on whichever backend it is.
func (r *protRun) interruptCopyToOne() {
	c, names := r.moveWithoutSums(r.cutShort, func() []string { return []string{protPick(r, r.full()...)} })
	r.wantBlob(c.protBlob)
	r.wantRepairedBy(raidstorage.VerifyOptions{Repair: true}, c, names[0])
}

// moveDecayedBlob checks that the backup keeps a blob that has arrived damaged on every backend, and can bring it back.
func (r *protRun) moveDecayedBlob() {
	c, names := r.moveWithoutSums(r.decayed, r.full)
	if r.backup == nil {
		r.stop()
		r.remove(r.home("*") + "/Data.fs.blobsums")
		for _, name := range names {
			r.place(name, r.blobFile(name, c.protBlob), []byte(c.data))
		}
		r.start()
		return
	}
	r.awaitDifferingBackup()
	r.verify(raidstorage.VerifyOptions{Repair: true})
	r.wantUndecided(c, names...)
	if differences := r.compare(r.model, r.restoreBackup(archive.Target{})); len(differences) > 0 {
		r.fatalf("the damage has reached the backup: %v", differences)
	}
	for _, name := range names {
		r.release(r.blobFile(name, c.protBlob))
		r.must("remove", os.Remove(r.blobFile(name, c.protBlob)))
	}
	r.mustVerify(raidstorage.VerifyOptions{Repair: true})
	r.wantBlob(c.protBlob)
}

// completeInterruptedCopy checks that a blob which is completed after its half has got sums is not cut again.
func (r *protRun) completeInterruptedCopy() {
	half, _ := r.moveWithoutSums(r.cutShort, r.full)
	r.await(protUncovered)
	if r.backup != nil {
		r.awaitDifferingBackup()
	}
	names := r.oneOrAll()
	whole := r.changeBlob(half.protBlob, []byte(half.data), names...)
	r.verify(raidstorage.VerifyOptions{Repair: r.oneIn(2)})
	if isConfirmed := r.backup != nil && len(names) == len(r.names); !isConfirmed { // the backup shows that the sums are outdated
		r.wantUndecided(whole, names...)
	}
	for _, name := range r.names {
		r.place(name, r.blobFile(name, whole.protBlob), whole.now)
	}
	r.acceptBlob(whole)
}

// awaitDifferingBackup waits for a base that has kept a blob of an earlier generation.
func (r *protRun) awaitDifferingBackup() {
	r.await(func(s raidstorage.Status) string {
		status := r.backup.archiver.Status()
		differs := slices.ContainsFunc(status.Alerts, func(a archive.Alert) bool { return a.Kind == archive.AlertBlobsDiffer })
		if differs && status.Restorable.Through == s.LastTID {
			return ""
		}
		return "the backup has no base that differs: " + r.backup.problem(s.LastTID)
	})
}
