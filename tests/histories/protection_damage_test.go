package histories_test

// This file has the steps in which a backup, a follower or a pack meets blobs that are damaged or lost.

import (
	"fmt"
	"os"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
)

// verifyBackup lets the backup's verification, and perhaps a routine base, be the first readers of a flipped bit.
func (r *protRun) verifyBackup() {
	if r.oneIn(2) {
		r.pack()
	}
	b, victim := r.newBlob(), protPick(r, r.full()...)
	r.stop()
	r.flip(victim, r.blobFile(victim, b))
	r.startAfter(protPick(r, protWeek, protTwoDays))
	if r.backup != nil {
		if differences := r.compare(r.model, r.restoreBackup(archive.Target{})); len(differences) > 0 {
			r.fatalf("the damage has reached the backup: %v", differences)
		}
	}
	r.wantRepaired(protChange{protBlob: b}, victim)
}

// damageEverywhere leaves no intact copy of a blob, and starts the mirror with an empty archive.
func (r *protRun) damageEverywhere() protBlob {
	r.mustVerify(raidstorage.VerifyOptions{}) // until then, the sums of a restored log yield to the backends
	b, same := r.newBlob(), r.oneIn(2)
	r.stop()
	r.note("damage the blob of %v at %v; in the same way: %v", b.oid, b.tid, same)
	for i, name := range r.names {
		data := []byte(b.data)
		if data[0] ^= 0x80; !same {
			data[0] ^= byte(i)
		}
		r.place(name, r.blobFile(name, b), data)
	}
	r.renewBackup()
	r.start()
	r.await(protOutOfSync)
	return b
}

// putBack gives all backends the committed contents of a blob.
func (r *protRun) putBack(b protBlob) {
	r.note("put the intact blob back")
	synctest.Wait()
	for _, name := range r.names {
		r.place(name, r.blobFile(name, b), []byte(b.data))
	}
	r.mustVerify(raidstorage.VerifyOptions{Repair: true})
}

func (r *protRun) archiveDamage() {
	b := r.damageEverywhere()
	r.wantDamageArchived()
	if r.oneIn(2) {
		r.stopOrKill()
		r.startAfter(protPick(r, 0, protWeek))
		r.wantDamageArchived()
	}
	r.putBack(b)
}

// archiveDamageWhileDegraded begins a backup while only disabled backends have a blob intact.
func (r *protRun) archiveDamageWhileDegraded() {
	for len(r.names) > 2 {
		r.retire(r.names[len(r.names)-1])
	}
	r.follower = ""
	r.restart() // with the write quorum of two backends
	b, victim, disabled := r.newBlob(), r.names[0], r.names[1]
	r.must("disable "+disabled, r.m.Disable(r.ctx, disabled, "maintenance"))
	r.stop()
	r.flip(victim, r.blobFile(victim, b))
	r.renewBackup()
	r.start()
	r.wantDamageArchived()
	r.must("recover "+disabled, r.m.Recover(r.ctx, disabled))
	r.await(protOutOfSync)
	r.wantRepaired(protChange{protBlob: b}, victim)
}

// wantDamageArchived checks that a damaged blob neither stops the backup, nor passes for intact in it.
func (r *protRun) wantDamageArchived() {
	if r.backup == nil {
		return
	}
	r.await(func(s raidstorage.Status) string {
		if status := r.backup.archiver.Status(); status.Restorable.Through != s.LastTID {
			return fmt.Sprintf("the backup is not restorable: %+v", status)
		}
		return ""
	})
	r.wantDamageReported(r.restoreBackup(archive.Target{}))
	if r.backup.problem(r.m.Status().LastTID) == "" {
		r.fatalf("the backup is healthy, although it has a damaged blob")
	}
}

// followDamage fills a follower from backends that have no intact copy of a blob.
func (r *protRun) followDamage() {
	if r.follower != "" {
		r.retire(r.follower)
	}
	b := r.damageEverywhere()
	r.add(true)
	copied := r.tempName("follower")
	r.stopOrKill()
	r.copyTree(r.home(r.follower), r.home(copied), nil)
	r.wantDamageReported(copied)
	r.start()
	r.await(protOutOfSync)
	r.putBack(b)
}

// deleteBlobs leaves only the links that a pack has made in BLOB-DIR.old. Another pack may precede the repair.
func (r *protRun) deleteBlobs() {
	r.stop()
	r.opts.PackDropOld = false
	r.start()
	r.commitBlobs()
	r.commitBlobs()
	r.packAll()
	r.stop()
	for _, name := range r.names {
		for _, b := range r.blobs() {
			r.must("remove", os.Remove(r.blobFile(name, b)))
		}
	}
	r.renewBackup()
	if r.start(); r.oneIn(2) {
		r.await(protOutOfSync)
		r.commitText(rotReachable, 10)
		r.packAll()
	}
	r.await(protOutOfSync)
	r.mustVerify(raidstorage.VerifyOptions{Repair: true})
	if r.readAll(); r.follower != "" { // nothing verifies its blobs
		r.retire(r.follower)
		r.add(true)
	}
}
