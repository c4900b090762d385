// Package kv stores values by name. A [Bucket] is an ordered map from strings to bytes, in which each key can also
// have a blob, and has its own history.
//
//	_, err := raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
//		photos, err := kv.Open(tx, "photos")
//		if err != nil {
//			return err
//		}
//		return photos.Put("2027/harbor", caption)
//	})
//
// Buckets work in any transaction of any storage: [storage.View] reads the present state, [storage.ViewAt] an
// earlier one, and [storage.Transact] changes any number of buckets atomically. [Changes] translates the feed of
// [storage.Follow] into keys.
//
// # Keys and values
//
// A key, like the name of a bucket, has 1 to 32,768 bytes of UTF-8. Keys are ordered by their bytes. A value has up
// to 64 MiB, and may be empty. Use a blob for anything large, because it is streamed, and is not copied when the value
// changes.
//
// The error for a missing key matches [storage.ErrNotFound]. Any error of a method that writes fails the
// transaction, even if the function ignores it.
//
// # Conflicts and undo
//
// Up to 30 neighboring keys share a leaf of a B-tree. After a commit has added or deleted a key, the concurrent writers
// that have used its leaf run again. After it has split or removed a leaf, so do all writers below that leaf's parent.
// A new value for an existing key affects only the writers that use that key.
//
// [storage.Revert] takes back a new value until the key changes again, and an addition or deletion until its leaf does.
// To restore a key at any time, read it in an earlier view, and put it again. Do that also for a key that Python has
// deleted: as in any OOBTree, the undo of such a deletion can hide keys that were added nearby since.
//
// # Free space
//
// A pack removes old values. Only a pack with [storage.PackOptions.GC] removes deleted keys and replaced blobs.
// Such a pack also removes every other ZODB pickle that the root object does not lead to.
//
// # Python
//
// The data are ordinary ZODB objects, which a Python application can share. Object 0 is ZODB's root, and
// root[name] is an OOBTree from str to one PersistentMapping for each key:
//
//	photos = connection.root()["photos"]
//	photos["2027/harbor"]["value"]  # bytes
//	photos["2027/harbor"]["blob"]   # a ZODB.blob.Blob, if the key has one
//	photos["2027/pier"] = PersistentMapping(value=b"At low tide")
//
// Python may add other items to the root and to these mappings, and this package keeps them. Each key needs its own
// mapping. A database that uses object 0 for anything else cannot have buckets.
//
// A transaction writes the nodes of its trees when its function returns. Until then, read them only through this
// package, and not through package zodb.
package kv
