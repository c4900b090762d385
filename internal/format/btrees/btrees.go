// Package btrees knows the records of Python's BTrees package. [Unpack] interprets the state of a node for
// every reader in the module, and [ReadNode] and [AppendNode] convert the nodes of package kv.
//
// [Merge] merges concurrent changes to buckets, sets, trees and tree sets of all key and value types, and
// to Length. These cause nearly all conflicts in ZODB applications.
//
// It follows the classes' own _p_resolveConflict (MergeTemplate.c, BTreeTemplate.c and Length.py in
// BTrees 6). Like the pure-Python classes, and unlike the C code, it needs only equality of values,
// so they may be dicts, sets or instances. Two values are equal if their pickles have the same
// structure. A value is atomic: two changes to the same key conflict. Unlike in Python, no change is
// dropped because the new key or value compares equal to the old one, and keys that share a mutable
// value continue to.
//
// A wrong merge would silently destroy data, so it refuses anything that it does not fully
// understand, even if Python could merge it: other classes, values that contain themselves, and keys
// whose order is uncertain.
//
// The client may merge what is refused here, and its __eq__ then decides which keys are the same. It is
// not asked if it might drop a change, which includes a bucket that has another class or is too complex
// to compare.
//
// Records are pickles of protocols 1 to 3. They are read only as data, and nothing is looked up or
// called. The result is never compressed, which clients that compress can read too.
package btrees

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"math/big"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

// Conflict reports that the rules of BTrees forbid a merge. Its value is the reason code of
// Python's BTreesConflictError.
type Conflict int

const (
	conflictNext      Conflict = 0  // a transaction split the bucket or removed its neighbor
	conflictValues    Conflict = 1  // both changed the value of a key
	conflictDelChange Conflict = 2  // updated deleted a key whose value committed changed
	conflictChangeDel Conflict = 3  // the reverse
	conflictInserts   Conflict = 4  // both inserted or deleted a key between the old keys
	conflictDeletes   Conflict = 5  // both deleted a key
	conflictAppends   Conflict = 6  // both inserted a key after the old keys
	conflictNewCut    Conflict = 7  // updated deleted the last keys, and committed changed them
	conflictCommitCut Conflict = 8  // the reverse
	conflictCuts      Conflict = 9  // both deleted the last keys
	conflictTree      Conflict = 11 // a tree with several buckets
	conflictEmptied   Conflict = 12 // a transaction emptied the bucket, which removes it from its tree
	conflictFirstGone Conflict = 13 // the first key was deleted, on which the parent may depend
	numberOfConflicts          = 14
	conflictUnknown            = "unknown"
)

var conflictNames = [numberOfConflicts]string{
	conflictNext:      "one transaction split the bucket or removed the next one",
	conflictValues:    "both transactions changed the same value",
	conflictDelChange: "one transaction changed a value and the other deleted its key",
	conflictChangeDel: "one transaction deleted a key and the other changed its value",
	conflictInserts:   "both transactions inserted or deleted the same key",
	conflictDeletes:   "both transactions deleted the same key",
	conflictAppends:   "both transactions inserted the same key",
	conflictNewCut:    "one transaction changed the last keys and the other deleted them",
	conflictCommitCut: "one transaction deleted the last keys and the other changed them",
	conflictCuts:      "both transactions deleted the last keys",
	conflictTree:      "one transaction split or removed a bucket of the tree",
	conflictEmptied:   "one transaction emptied the bucket",
	conflictFirstGone: "the first key was deleted",
}

func (c Conflict) Error() string {
	name := conflictUnknown
	if c >= 0 && int(c) < len(conflictNames) && conflictNames[c] != "" {
		name = conflictNames[c]
	}
	return fmt.Sprintf("%s (BTrees reason %d)", name, int(c))
}

// errIncomparable is returned for keys whose order in Python is uncertain.
var errIncomparable = errors.New("keys cannot be compared reliably")

// finalError is a reason for which Python must not merge the object either.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// IsFinal reports whether err, an error of [Merge], also rules out a merge by Python's BTrees. They
// compare values with < and ==, and would drop a change such as that from 1 to True.
func IsFinal(err error) bool { return errtype.Is[finalError](err) }

// Merge returns the merged record of an object that a transaction read as old and changed to
// updated, while another transaction stored committed. The error is a [Conflict], or describes what
// is unsupported. Merge neither modifies nor retains its arguments.
func Merge(old, committed, updated []byte) ([]byte, error) {
	return mergeRecords(rules{seed: maphash.MakeSeed()}, old, committed, updated)
}

// MergePython2 is like [Merge], for records that only Python 2 reads and writes. Its dicts have no
// order, and may get another one whenever they are loaded and saved.
func MergePython2(old, committed, updated []byte) ([]byte, error) {
	return mergeRecords(rules{seed: maphash.MakeSeed(), python2: true}, old, committed, updated)
}

func mergeRecords(rules rules, old, committed, updated []byte) ([]byte, error) {
	var records [3]*record
	var unread error
	for i, data := range [3][]byte{old, committed, updated} {
		var err error
		if records[i], err = read(data); IsFinal(err) {
			return nil, err
		}
		unread = cmp.Or(unread, err)
	}
	if records == [3]*record{} {
		return nil, unread
	}
	if unread != nil || records[1].class != records[0].class || records[2].class != records[0].class {
		return nil, finalError{errors.New("the class of the object has changed")} // Python would keep that of updated
	}
	state, err := mergeStates(rules, records[0].class, records[0].state, records[1].state, records[2].state)
	if err != nil {
		return nil, err
	}
	// Keep the protocol of Python 2 records, unless one of them needs a newer one.
	protocol := max(records[0].protocol, records[1].protocol, records[2].protocol)
	for _, r := range records[1:] {
		// Python 3 translates names such as __builtin__.set only in the older protocols.
		if protocol == 3 && r.protocol < 3 && r.state.global {
			return nil, finalError{errors.New("the records mix the class names of Python 2 and 3")}
		}
	}
	return write(protocol, records[2].meta, state), nil
}

func mergeStates(rules rules, class class, old, committed, updated *value) (*value, error) {
	if class.shape == length {
		return mergeLengths(old, committed, updated)
	}
	var buckets [3]*bucket
	for i, state := range [3]*value{old, committed, updated} {
		b, err := class.bucketOf(state)
		if err != nil {
			return nil, err
		}
		buckets[i] = b
	}
	merged, err := mergeBuckets(rules, class, buckets[0], buckets[1], buckets[2])
	if err != nil {
		return nil, err
	}
	if class.isTree() {
		merged = tupleOf(tupleOf(merged))
	}
	return merged, nil
}

// mergeLengths applies both increments.
func mergeLengths(old, committed, updated *value) (*value, error) {
	for _, v := range [3]*value{old, committed, updated} {
		if v.kind != kindInt {
			return nil, errors.New("length is not a number")
		}
	}
	sum := new(big.Int).Add(committed.number(), updated.number())
	return intOf(sum.Sub(sum, old.number())), nil
}
