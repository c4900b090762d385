// Package btrees merges what two transactions made of one object, for the classes of
// Python's package BTrees: buckets, sets, trees and tree sets of all key and value types,
// and Length. Nearly all conflicts of ZODB's applications are over these.
//
// The rules are those of the classes' own _p_resolveConflict (MergeTemplate.c,
// BTreeTemplate.c and Length.py in BTrees 6): the merged state is the one that they make,
// or there is none. A wrong merge would destroy data, and nobody would notice. So what
// is not understood whole is refused, although Python's classes may merge it: other
// classes, instances as values, keys that do not compare for certain.
//
// Records are pickles, of protocols 1 to 3. They are only read as data: nothing is looked
// up, called or built but plain values. What is made of compressed ones is not compressed,
// which their clients can read, too.
package btrees

import (
	"errors"
	"fmt"
	"math/big"
)

// Conflict says that BTrees' rules forbid the merge. It is the number that Python's
// BTreesConflictError has as its reason.
type Conflict int

const (
	conflictNext      Conflict = 0  // one of them split the bucket, or removed its neighbour
	conflictValues    Conflict = 1  // both changed the value of a key
	conflictDelChange Conflict = 2  // new deleted a key whose value the committed one changed
	conflictChangeDel Conflict = 3  // the reverse
	conflictInserts   Conflict = 4  // both inserted a key, or deleted one, among the old ones
	conflictDeletes   Conflict = 5  // both deleted a key
	conflictAppends   Conflict = 6  // both inserted a key behind the old ones
	conflictNewCut    Conflict = 7  // new deleted the last keys, and the committed one changed them
	conflictCommitCut Conflict = 8  // the reverse
	conflictCuts      Conflict = 9  // both deleted the last keys
	conflictTree      Conflict = 11 // a tree with several buckets
	conflictEmptied   Conflict = 12 // one of them is empty, and so was taken out of its tree
	conflictFirstGone Conflict = 13 // the first key was deleted: the parent may depend on it
	numberOfConflicts          = 14
	conflictUnknown            = "unknown"
)

var conflictNames = [numberOfConflicts]string{
	conflictNext: "the next-bucket pointers differ", conflictValues: "both transactions changed the same value",
	conflictDelChange: "one transaction changed a value and the other deleted its key", conflictChangeDel: "one transaction deleted a key and the other changed its value",
	conflictInserts: "both transactions inserted or deleted the same key", conflictDeletes: "both transactions deleted the same key", conflictAppends: "both transactions inserted the same key",
	conflictNewCut: "one transaction changed the last keys and the other deleted them", conflictCommitCut: "one transaction deleted the last keys and the other changed them",
	conflictCuts: "both transactions deleted the last keys", conflictTree: "the tree has several buckets",
	conflictEmptied: "one transaction emptied the bucket", conflictFirstGone: "the first key was deleted",
}

func (c Conflict) Error() string {
	name := conflictUnknown
	if c >= 0 && int(c) < len(conflictNames) && conflictNames[c] != "" {
		name = conflictNames[c]
	}
	return fmt.Sprintf("cannot merge changes: %s (BTrees reason %d)", name, int(c))
}

// errIncomparable is for values whose order or equality is not certain, whatever Python makes of them.
var errIncomparable = errors.New("values cannot be compared reliably")

// Merge returns the record of an object that a transaction has read as old and wants to
// write as updated, while committed was stored by another one. An error says why there is
// none: a Conflict, or what was not understood. The records are not changed, nor kept.
func Merge(old, committed, updated []byte) ([]byte, error) {
	var records [3]*record
	for i, data := range [3][]byte{old, committed, updated} {
		r, err := read(data)
		if err != nil {
			return nil, err
		}
		records[i] = r
		if r.class != records[0].class {
			return nil, errors.New("the class of the object has changed")
		}
	}
	state, err := mergeStates(records[0].class, records[0].state, records[1].state, records[2].state)
	if err != nil {
		return nil, err
	}
	// What Python 2 wrote stays so, and what needs a newer protocol says so.
	protocol := max(records[0].protocol, records[1].protocol, records[2].protocol)
	return write(protocol, records[2].meta, state), nil
}

func mergeStates(class class, old, committed, updated *value) (*value, error) {
	if class.shape == length {
		return mergeLengths(old, committed, updated)
	}
	var buckets [3]*bucket
	for i, state := range [3]*value{old, committed, updated} {
		if class.shape == tree || class.shape == treeSet {
			var err error
			if state, err = onlyBucket(state); err != nil {
				return nil, err
			}
		}
		b, err := class.bucketOf(state)
		if err != nil {
			return nil, err
		}
		buckets[i] = b
	}
	merged, err := mergeBuckets(class, buckets[0], buckets[1], buckets[2])
	if err != nil {
		return nil, err
	}
	if class.shape == tree || class.shape == treeSet {
		merged = tupleOf(tupleOf(merged))
	}
	return merged, nil
}

// mergeLengths adds what both have added.
func mergeLengths(old, committed, updated *value) (*value, error) {
	for _, v := range [3]*value{old, committed, updated} {
		if v.kind != kindInt {
			return nil, errors.New("length is not a number")
		}
	}
	sum := new(big.Int).Add(committed.number(), updated.number())
	return intOf(sum.Sub(sum, old.number())), nil
}

// onlyBucket returns the state of the only bucket of a tree, which is in the tree's state,
// or None if the tree is empty.
func onlyBucket(state *value) (*value, error) {
	if state.kind == kindNone {
		return state, nil
	}
	if state.kind == kindTuple && len(state.items) == 2 {
		return nil, conflictTree
	}
	for range 2 {
		if state.kind != kindTuple || len(state.items) != 1 {
			return nil, errors.New("invalid tree state")
		}
		state = state.items[0]
	}
	return state, nil
}
