package verify

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// maxListed limits the length of [BlobList.First].
const maxListed = 100

// BlobList is a bounded summary of a set of blobs. A nil *BlobList is the empty set.
type BlobList struct {
	Count int64
	First []compare.BlobID // the first 100 at most, in log order
	Last  storage.TID      // the latest transaction with a blob in the set
}

// Append adds b, which must follow all blobs in the list, and returns the list. It modifies l
// unless l is nil.
func (l *BlobList) Append(b compare.BlobID) *BlobList {
	if l == nil {
		l = new(BlobList)
	}
	l.Count++
	l.Last = b.TID
	if len(l.First) < maxListed {
		l.First = append(l.First, b)
	}
	return l
}

// Union returns the blobs of both lists, without modifying either. If truncated lists overlap, the
// resulting count is a lower bound.
func (l *BlobList) Union(o *BlobList) *BlobList {
	switch {
	case l == nil || l.Count == 0:
		return o
	case o == nil || o.Count == 0:
		return l
	}
	all := slices.Concat(l.First, o.First)
	slices.SortFunc(all, logOrder)
	all = slices.Compact(all)
	both := &BlobList{Count: max(l.Count, o.Count, int64(len(all))), First: all[:min(len(all), maxListed)], Last: max(l.Last, o.Last)}
	if l.Last < o.First[0].TID || o.Last < l.First[0].TID {
		both.Count = l.Count + o.Count
	}
	return both
}

// Through returns the blobs of transactions up to tid, or nil if there are none. If the list was
// truncated before tid, the count stays as an upper bound until the next verification.
func (l *BlobList) Through(tid storage.TID) *BlobList {
	if l == nil || l.Last <= tid {
		return l
	}
	switch n := slices.IndexFunc(l.First, func(b compare.BlobID) bool { return b.TID > tid }); n {
	case -1:
		return &BlobList{Count: l.Count, First: l.First, Last: tid}
	case 0:
		return nil
	default:
		return &BlobList{Count: int64(n), First: l.First[:n:n], Last: l.First[n-1].TID}
	}
}

// mayHave reports whether b is listed, or lies in the part of the log that a truncated list only summarizes.
func (l *BlobList) mayHave(b compare.BlobID) bool {
	if l == nil || len(l.First) == 0 {
		return false
	}
	isUnlisted := l.Count > int64(len(l.First)) && logOrder(b, l.First[len(l.First)-1]) > 0 && b.TID <= l.Last
	return isUnlisted || slices.Contains(l.First, b)
}

// Equal reports whether both lists are nil or have the same contents.
func (l *BlobList) Equal(o *BlobList) bool {
	if l == nil || o == nil {
		return l == o
	}
	return l.Count == o.Count && l.Last == o.Last && slices.Equal(l.First, o.First)
}

// String describes a non-empty list of lost blobs in one line.
func (l *BlobList) String() string {
	if l.Count == 1 {
		return fmt.Sprintf("a blob is lost: its record exists, but no backend has its file: object %v, transaction %v",
			l.First[0].OID, l.First[0].TID)
	}
	s := fmt.Sprintf("%d blobs are lost: their records exist, but no backend has their files: object %v, transaction %v",
		l.Count, l.First[0].OID, l.First[0].TID)
	for _, b := range l.First[1:min(len(l.First), 3)] {
		s += fmt.Sprintf("; object %v, transaction %v", b.OID, b.TID)
	}
	if l.Count > 3 {
		s += "; ..."
	}
	return s
}

// logOrder orders blobs by transaction, then by object.
func logOrder(a, b compare.BlobID) int {
	return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID))
}
