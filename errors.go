package raidstorage

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// StartError reports why a mirror refuses to start. It wraps the cause, if the cause has an
// error type.
type StartError struct {
	Membership Membership        // the membership record
	Backends   map[string]string // by backend name: what it holds, or why it cannot be used
	Hint       string            // advice for the operator; may have several lines
	// Forcible reports that the start depends on an operator's choice of a backend; see [Config.Force].
	Forcible bool

	why       string
	cause     error
	lossOffer // the end of Hint, if that offers to give up data
}

// lossOffer is embedded under this name to keep the field unexported.
type lossOffer = opening.LossOffer

// offerLoss appends advice to force the start, which gives up data.
func (e *StartError) offerLoss(format string, args ...any) *StartError {
	offer := fmt.Sprintf(format, args...)
	e.Forcible, e.lossOffer = true, opening.OfferLoss(offer)
	e.Hint += offer
	return e
}

// Error returns the text of [StartError.Lines] on one line.
func (e *StartError) Error() string {
	lines := e.Lines()
	for i, line := range lines {
		lines[i] = strings.TrimSpace(line)
	}
	return strings.Join(lines, "; ")
}

// Lines returns the error formatted for display: the reason, one line per backend, and the
// hint.
func (e *StartError) Lines() []string {
	lines := []string{"the mirror cannot start"}
	if e.why != "" {
		lines[0] += ": " + e.why
	}
	for _, name := range slices.Sorted(maps.Keys(e.Backends)) {
		lines = append(lines, "  "+name+": "+e.Backends[name])
	}
	if e.Hint != "" {
		lines = append(lines, strings.Split(e.Hint, "\n")...)
	}
	return lines
}

// Unwrap returns the cause.
func (e *StartError) Unwrap() error { return e.cause }

// EpochError reports that a compare-and-swap failed because another writer changed the
// membership record. Nothing was stored.
type EpochError struct {
	Want, Have uint64
}

func (e *EpochError) Error() string {
	return fmt.Sprintf("membership record has epoch %d, expected %d", e.Have, e.Want)
}

// DivergedError reports that a backend's log is not a prefix of the mirror's log.
type DivergedError struct {
	Backend string
	Common  TID // the last common transaction, or 0 if the backend holds a different database
	First   TID // the first transaction that differs
	// Damaged is true if a verification found the difference, and the other backends
	// otherwise hold the same transactions.
	Damaged bool
	Hint    string
	// NeedsRollback reports that a recovery with [RecoverOptions.Rollback] would overcome the error.
	NeedsRollback bool
}

func (e *DivergedError) Error() string {
	common := "there is no common transaction before it"
	if e.Common != 0 {
		common = fmt.Sprintf("the last common transaction is from %s (%v)", formatTime(e.Common), e.Common)
	}
	msg := fmt.Sprintf("backend %s has diverged: the first differing transaction is from %s (%v), and %s",
		e.Backend, formatTime(e.First), e.First, common)
	if e.Hint != "" {
		msg += "; " + e.Hint
	}
	return msg
}

// DifferenceError reports that a backend does not hold the same objects as the other
// backends.
type DifferenceError struct {
	Backend string
	OID     OID   // the first object that differs
	Count   int64 // the number of objects that differ
	Serial  TID   // serial of the backend's revision, or 0 if it has none
	Others  TID   // serial of the other backends' revision, or 0 if they have none
	Hint    string
	// NeedsRollback reports that a recovery with [RecoverOptions.Rollback] would overcome the error.
	NeedsRollback bool
}

func (e *DifferenceError) Error() string {
	has := func(t TID) string {
		if t == 0 {
			return "none"
		}
		return t.String()
	}
	msg := fmt.Sprintf("backend %s holds different objects than the other backends: object %v has revision %s on this backend and %s on the others",
		e.Backend, e.OID, has(e.Serial), has(e.Others))
	if e.Serial == e.Others && e.Serial != 0 {
		msg = fmt.Sprintf("backend %s and another backend hold different data for revision %v of object %v", e.Backend, e.Serial, e.OID)
	}
	if e.Count > 1 {
		msg += fmt.Sprintf("; %d objects differ", e.Count)
	}
	if e.Hint != "" {
		msg += "; " + e.Hint
	}
	return msg
}

// ContradictionError reports that backends returned different valid results, and that the
// mirror cannot determine which is correct.
type ContradictionError struct {
	Op      string
	Answers map[string]string // by backend name
}

func (e *ContradictionError) Error() string {
	return fmt.Sprintf("backends returned contradictory results for %s: %v", e.Op, e.Answers)
}
