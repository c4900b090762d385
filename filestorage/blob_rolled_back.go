package filestorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Restoring an older Data.fs leaves the blobs of later transactions behind, as does a crash during a
// commit. A pack removes such a blob if the log has no transaction with its tid, and that tid is after
// the first transaction and not after the pack time (rule K10). A pack of the whole log also removes
// those after the last transaction.
//
// Blobs of another database look the same. So none is removed unless the log owns a blob in the
// directory, and they lie in few gaps between transactions: each rollback makes one gap, whereas a
// database that shares the directory fills most of them.
const maxRollbacks = 16

// ownsBlobDir reports whether blobs that the log lacks may be judged by it: not while it is an
// unfinished copy, or another file than the one that an interrupted pack left.
func (s *Storage) ownsBlobDir() bool {
	return !exists(s.path+unsweptSuffix) && !exists(s.path+copyingSuffix)
}

// rolledBack returns those of the blobs at the indexes unknown in names, of which the log has no
// records, that belong to rolled-back transactions.
func (p *packer) rolledBack(names []blobName, unknown []int) ([]int, error) {
	if !p.rollbacks || len(unknown) == 0 {
		return nil, nil
	}
	tids := make([]storage.TID, len(unknown))
	for i, at := range unknown {
		tids[i] = names[at].tid
	}
	slices.Sort(tids)
	tids = slices.Compact(tids)
	logged := make(map[storage.TID]bool)
	borders := make(map[int]bool) // places in tids at which a transaction of the log lies between two
	first := storage.MaxTID
	p.rewind()
	_, err := p.transactions(magicLen, p.end, func(h txnHeader) (bool, error) {
		first = min(first, h.tid)
		if i, found := slices.BinarySearch(tids, h.tid); found {
			logged[h.tid] = true
		} else if i > 0 && i < len(tids) {
			borders[i] = true
		}
		return true, nil
	})
	if err != nil {
		return nil, err
	}
	if len(unknown) == len(names) || len(borders) >= maxRollbacks {
		p.s.log.Warn("keeping orphaned blobs: they may belong to another database", "backend", p.s.path,
			"directory", p.s.blobs.path, "blobs", len(unknown), "hint", "list them with zeoraid fs check -live -blob-dir")
		return nil, nil
	}
	gone := slices.DeleteFunc(unknown, func(i int) bool {
		tid := names[i].tid
		return logged[tid] || tid < first || tid > p.through && p.through < p.last
	})
	if len(gone) > 0 {
		p.s.log.Info("removing blobs of rolled-back transactions", "backend", p.s.path, "blobs", len(gone))
	}
	return gone, nil
}
