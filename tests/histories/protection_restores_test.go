package histories_test

// This file has the steps in which an operator puts other files in place, and forces a start. Package
// recoverytests runs the command that does so.

import (
	"errors"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
)

// restore takes the latest state from the backup, or from a copy of the database.
func (r *protRun) restore() { r.install(r.restoreOrCopy(archive.Target{}), r.names...) }

func (r *protRun) restoreOrCopy(target archive.Target) string {
	if r.backup != nil && !r.oneIn(3) {
		return r.restoreBackup(target)
	}
	return r.copyOf(r.m, filestorage.Sync)
}

// copyOf returns the name of new files with the contents of source.
func (r *protRun) copyOf(source raidstorage.Storage, durability filestorage.Durability) string {
	name := r.tempName("copy")
	s := r.openAlone(name, durability)
	_, err := raidstorage.Copy(r.ctx, s, source, raidstorage.CopyOptions{})
	r.must("copy", errors.Join(err, s.Close()))
	if differences := r.compare(r.model, name); len(differences) > 0 {
		r.fatalf("the copy differs: %v", differences)
	}
	return name
}

// install empties some backends, gives one of them the restored files, and starts the mirror with it.
func (r *protRun) install(restored string, emptied ...string) {
	r.stopOrKill()
	r.editModel(func() {
		r.remove(r.home(protModel))
		r.copyTree(r.home(restored), r.home(protModel), nil)
	})
	for _, name := range emptied {
		r.forget(name)
		r.remove(r.file(name)+"*", r.blobDir(name)+"/*")
	}
	chosen := emptied[0]
	if len(emptied) > 1 {
		chosen = protPick(r, r.full()...)
	}
	r.note("empty %v, and put %s on %s", emptied, restored, chosen)
	r.copyVisible(r.file(restored)+"*", r.home(chosen))
	r.copyVisible(r.blobDir(restored)+"/*", r.blobDir(chosen))
	r.placed = append(r.placed, protPlaced{backend: chosen, path: r.file(chosen), data: r.read(r.file(chosen))})
	r.force(chosen)
}

// restoreEarlier gives up some archived commits, and may take that back.
func (r *protRun) restoreEarlier() {
	count := len(r.tids)
	earlier := r.copyOf(r.m, filestorage.Sync)
	r.commitBlobs()
	r.work()
	if r.awaitHealth(); r.backup != nil {
		earlier = r.restoreBackup(archive.Target{At: r.tids[count-1]})
	}
	later, tids := r.restoreOrCopy(archive.Target{}), r.tids
	r.tids = tids[:count:count]
	if r.install(earlier, r.names...); r.oneIn(2) {
		r.checkBackup()
		r.tids = tids
		r.install(later, r.names...)
	}
}

// restorePacked brings back revisions and objects that the newest base lacks. The last tid stays the same.
func (r *protRun) restorePacked() {
	r.commitTxn(r.newTxn(1, rotReachable+1, rotReachable+2))
	r.commitBlobs()
	r.awaitHealth()
	unpacked := r.restoreOrCopy(archive.Target{})
	r.packAll()
	r.stop()
	r.startAfter(protTwoDays)
	if r.backup != nil && r.size(r.restoreBackup(archive.Target{})) >= r.size(unpacked) {
		r.fatalf("the backup has no base of the packed database")
	}
	r.install(unpacked, r.names...)
}

func (r *protRun) size(name string) int64 { return r.stat(r.file(name)).Size() }

// restoreForeign installs the files of another server, which has other blobs under the same tids.
func (r *protRun) restoreForeign(emptied ...string) {
	foreign := r.copyOf(r.m, filestorage.NoSync)
	r.remove(r.file(foreign) + ".*")
	grows := r.oneIn(2)
	for _, b := range r.blobs() {
		r.replace(r.blobFile(foreign, b), protConverted(b, grows))
	}
	r.install(foreign, emptied...)
	r.await(protOutOfSync)
	for _, name := range r.names {
		for _, b := range r.blobs() {
			if string(r.read(r.blobFile(name, b))) != b.data {
				r.fatalf("backend %s has caught up, but still has the former blob of %v at %v", name, b.oid, b.tid)
			}
		}
	}
	r.settleConvertedBlobs(grows)
}
