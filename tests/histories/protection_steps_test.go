package histories_test

// protStep begins with a healthy mirror, and leaves it running. It does what only an operator can do, and checks
// what the oracles cannot know. It must leave the return of missing sums to the mirror.
type protStep struct {
	name string
	do   func(*protRun)
}

// protSteps has a row for each situation that the default sample must reach.
var protSteps = []protStep{
	// protection_arrivals_test.go
	{"commits", (*protRun).work},
	{"an undo", (*protRun).undoBlobs},
	{"a pack", (*protRun).pack},
	{"a rewind", (*protRun).rewind},
	{"a resync", (*protRun).resync},
	{"a new backend", (*protRun).fill},
	{"a promoted follower", (*protRun).promote},
	{"a restart", (*protRun).restart},
	{"a crash", (*protRun).crash},
	{"a failover", (*protRun).failOver},

	// protection_first_fill_test.go
	{"a first fill", (*protRun).moveIn},
	{"commits, a pack or a restart between the reads of a first fill", (*protRun).disturbMoveIn},

	// protection_restores_test.go
	{"a restore", (*protRun).restore},
	{"a restore to an earlier time", (*protRun).restoreEarlier},
	{"a restore of packed objects", (*protRun).restorePacked},
	{"a restore of other blobs to empty backends", func(r *protRun) { r.restoreForeign(r.names...) }},
	{"a restore of other blobs to one backend", func(r *protRun) { r.restoreForeign(protPick(r, r.full()...)) }},

	// protection_damage_test.go
	{"the backup's verification", (*protRun).verifyBackup},
	{"a base with a damaged blob", (*protRun).archiveDamage},
	{"a base of a degraded mirror", (*protRun).archiveDamageWhileDegraded},
	{"a follower with a damaged blob", (*protRun).followDamage},
	{"blobs deleted beside BLOB-DIR.old", (*protRun).deleteBlobs},

	// protection_released_test.go
	{"an upgrade", (*protRun).upgrade},
	{"a downgrade and an upgrade", (*protRun).downgrade},

	// protection_copies_test.go
	{"cp -a dir/*", (*protRun).moveFiles},
	{"cp -al for a staging site", (*protRun).stage},
	{"rsync of last night's blobs", (*protRun).rsyncBlobs},
	{"chmod -R", (*protRun).chmod},
	{"deleted tables", (*protRun).deleteTables},
	{"damaged sums", (*protRun).damageSums},

	// protection_blobs_test.go
	{"a blob replaced on one disk", (*protRun).replaceBlobOnOne},
	{"a blob replaced on all disks, and accepted", func(r *protRun) { r.acceptBlob(r.replaceBlobOnAll()) }},
	{"a blob replaced on all disks, and taken back", func(r *protRun) { r.takeBlobBack(r.replaceBlobOnAll(), r.full()...) }},
	{"zeros appended to a blob", (*protRun).padBlob},
	{"data appended to a blob", (*protRun).extendBlob},

	// protection_moves_test.go
	{"a move that cuts a blob on one disk", (*protRun).interruptCopyToOne},
	{"a move that damages a blob on all disks", (*protRun).moveDecayedBlob},
	{"a copy that is interrupted, and completed later", (*protRun).completeInterruptedCopy},

	// protection_conversions_test.go
	{"rm -rf and a converted database", func(r *protRun) { r.convert(r.stop, false) }},
	{"a crash, rm -rf and a converted database", func(r *protRun) { r.convert(r.kill, false) }},
	{"rm -rf and a converted database under 0.7.0", func(r *protRun) { r.convert(r.stop, true) }},
	{"one reordered log with checksums", func(r *protRun) { r.reorder(protReordering{checksums: true, index: r.oneIn(3)}) }},
	{"one reordered log without checksums", func(r *protRun) { r.reorder(protReordering{index: r.oneIn(3)}) }},
	{"reordered logs", func(r *protRun) { r.reorder(protReordering{all: true, checksums: r.oneIn(2)}) }},
	{"reordered logs with checksums beside the old index", func(r *protRun) { r.reorder(protReordering{all: true, checksums: true, index: true}) }},
	{"reordered logs without checksums beside the old index", func(r *protRun) { r.reorder(protReordering{all: true, index: true}) }},
	{"reordered logs with other blobs", func(r *protRun) {
		r.reorder(protReordering{all: true, checksums: r.oneIn(2), index: true, blobs: true})
	}},
	{"reordered logs with other blobs under 0.7.0", func(r *protRun) {
		r.reorder(protReordering{all: true, checksums: r.oneIn(2), index: true, blobs: true, released: true})
	}},
}
