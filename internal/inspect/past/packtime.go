package past

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Python's FileStorage removes what is garbage at the pack time, even if a later transaction has brought it back (rule E6).

// absence is a period in which objects that have returned since may have been garbage. They are reachable at both ends.
type absence struct {
	from, until storage.TID
	cause       string
	detached    *storage.OID // the top of an undeleted subtree, until a transaction refers to it
}

func (a absence) contains(tid storage.TID) bool { return a.from < tid && tid < a.until }

// An undelete is identified as a rewind is. Only its description names the state that it has restored.
const (
	undeleteOfCommand = `^zeoraid undelete ([0-9a-f]{16}) as of ([0-9a-f]{16})`
	undeleteOfPlone   = `(?s)^zeoraid undelete .* from before ([0-9a-f]{16})`
)

// roundingMargin is a millisecond. A ZEO server may round the pack time up by less than that.
const roundingMargin = storage.TID(1<<32) / 60_000

// absenceBefore returns the absence that the transaction meta has ended, or false if it is no rewind or undelete.
func absenceBefore(meta storage.Meta) (absence, bool) {
	if to, ok := targetOf(meta); ok {
		return absence{from: to, until: meta.TID, cause: "a rewind"}, true
	}
	if strings.TrimSpace(string(meta.User)) != rewindUser { // Python puts a space before the name
		return absence{}, false
	}
	a := absence{until: meta.TID, cause: "an undelete"}
	if match := regexp.MustCompile(undeleteOfCommand).FindSubmatch(meta.Description); match != nil {
		oid, _ := storage.ParseOID(string(match[1])) // the pattern has checked the numbers
		a.detached = &oid
		a.from, _ = storage.ParseTID(string(match[2]))
		return a, true
	}
	if match := regexp.MustCompile(undeleteOfPlone).FindSubmatch(meta.Description); match != nil {
		deletion, _ := storage.ParseTID(string(match[1]))
		a.from = deletion - roundingMargin
		return a, true
	}
	return absence{}, false
}

// noteAttached extends the absences of the undeleted subtrees to which txn is the first to refer.
func noteAttached(absences []absence, txn *storage.Transaction) error {
	if !slices.ContainsFunc(absences, func(a absence) bool { return a.detached != nil }) {
		return nil
	}
	for record, err := range txn.Records {
		if err != nil {
			return err
		}
		refs, _ := pickleref.References(nil, record.Data) // a ZEO server cannot follow an unreadable record either
		for i, a := range absences {
			if a.detached != nil && slices.Contains(refs, *a.detached) {
				absences[i].until, absences[i].detached = txn.TID, nil
			}
		}
	}
	return nil
}

// CheckPackTime returns a [*storage.InvalidError] if objects that a rewind or an undelete has brought back may have been
// garbage at through. It reads the log of s after horizon, the time of its last pack.
func CheckPackTime(ctx context.Context, s storage.Storage, horizon, through storage.TID) error {
	var absences []absence
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), min(horizon, through)+1, storage.MaxTID) {
		if err == nil {
			err = noteAttached(absences, txn)
		}
		if err != nil {
			return err
		}
		if a, ok := absenceBefore(txn.Meta); ok {
			absences = append(absences, a)
		}
	}
	containing := func(tid storage.TID) int {
		return slices.IndexFunc(absences, func(a absence) bool { return a.contains(tid) })
	}
	first := containing(through)
	if first < 0 {
		return nil
	}
	earlier, later := through, through // absences can overlap
	for i := first; i >= 0; i = containing(earlier) {
		earlier = absences[i].from
	}
	for i := first; i >= 0; i = containing(later) {
		later = absences[i].until
	}
	return &storage.InvalidError{Op: "pack", Reason: fmt.Sprintf("ZEO servers would remove objects that %s has restored; "+
		"pack to %s or later, or to %s or earlier", absences[first].cause, describe(later), describe(earlier))}
}
