package kv

import (
	"iter"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/storage"
)

// Stat describes key. Size is the length of its value, and BlobSize that of its blob, or -1 if it has none. TID is
// the last transaction that wrote either, or 0 if this transaction has.
func (b *Bucket) Stat(key string) (storage.ObjectInfo, error) {
	info, err := b.stat(key)
	return info, b.failed("stat", key, err)
}

func (b *Bucket) stat(key string) (storage.ObjectInfo, error) {
	m, err := b.mapping(key)
	if err != nil {
		return storage.ObjectInfo{}, err
	}
	object, err := b.s.tx.Stat(m.oid)
	if err != nil {
		return storage.ObjectInfo{}, err
	}
	info := storage.ObjectInfo{TID: object.TID, Size: int64(len(m.value)), BlobSize: -1}
	if m.blob == 0 {
		return info, nil
	}
	blob, err := b.s.tx.Stat(m.blob)
	if err != nil {
		return storage.ObjectInfo{}, dangling(err)
	}
	info.BlobSize = blob.BlobSize
	if info.TID != 0 { // Python can write a blob without its mapping
		info.TID = max(info.TID, blob.TID)
	}
	return info, nil
}

// History returns the committed transactions that have written key, newest first, as far as packs have kept them.
// Pass a TID to [storage.ViewAt] to read that revision. Size is always 0. An error ends the sequence.
//
// After a pack, ViewAt can refuse the oldest TID with a [*storage.ReadConflictError], although the revision is kept.
// Read that revision at the next newer TID minus 1, or in [storage.View] if it is the only one.
//
// A history lists no deletions, and begins again when its key is added again. That of a deleted key is found in a view
// from before the deletion, which [Changes] can find among the transactions of [storage.Storage.Iterate]. To keep one
// history, put a value that marks the key as deleted instead. A history also omits a transaction in which Python has
// only written into the key's existing Blob.
func (b *Bucket) History(key string) iter.Seq2[storage.TxnInfo, error] {
	return func(yield func(storage.TxnInfo, error) bool) {
		m, err := b.mapping(key)
		if err != nil {
			yield(storage.TxnInfo{}, b.failed("read the history of", key, err))
			return
		}
		for info, err := range b.s.tx.History(m.oid) {
			if answer.IsNotFound(err) { // this transaction has added the key
				return
			}
			if err == nil && info.Size == 0 { // an undo of the addition, which was itself undone
				continue
			}
			if !yield(storage.TxnInfo{Meta: info.Meta}, b.failed("read the history of", key, err)) {
				return
			}
		}
	}
}
