package storagetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// ErrInjected matches every error that a [FaultyStorage] injects, unless
// [Fault.Err] specifies a different error.
var ErrInjected = errors.New("injected fault")

// Call names a method of a storage or a transaction, or a step of an iteration.
type Call string

// The calls that a [FaultyStorage] intercepts.
const (
	CallAny Call = "" // every call except CallNotify, CallCheck and CallRoom

	CallLoad    Call = "load"
	CallLastTID Call = "lasttid"
	CallNewOIDs Call = "newoids"
	CallBegin   Call = "begin"
	CallIterate Call = "iterate"
	CallNext    Call = "next" // before a transaction or current record is yielded
	CallClose   Call = "close"

	CallStore        Call = "store"
	CallDelete       Call = "delete"
	CallCheckCurrent Call = "checkcurrent"
	CallRestore      Call = "restore"
	CallUndo         Call = "undo"
	CallStoreBlob    Call = "storeblob"
	CallVote         Call = "vote"
	CallFinish       Call = "finish" // also StartFinish
	CallAwait        Call = "await"  // waiting for a started finish
	CallAbort        Call = "abort"

	CallUndoLog        Call = "undolog"
	CallHistory        Call = "history"
	CallPack           Call = "pack"
	CallFindGarbage    Call = "findgarbage"
	CallEstimatePack   Call = "estimatepack"
	CallStagePack      Call = "stagepack"
	CallRelinked       Call = "relinked" // this and the next three are steps of a staged pack
	CallCatchUp        Call = "catchup"
	CallSwitch         Call = "switch"
	CallEndPack        Call = "endpack" // always reaches the storage, like Abort
	CallOpenBlob       Call = "openblob"
	CallTruncate       Call = "truncate"
	CallSize           Call = "size"
	CallCurrentRecords Call = "currentrecords"
	CallMend           Call = "mend" // a record repair, or the last step of a blob repair
	CallStageBlob      Call = "stageblob"
	CallTakeBlobs      Call = "takeblobs"

	// CallNotify is the delivery of one invalidation to one subscriber. It
	// happens asynchronously, so CallAny does not match it. Fail drops the
	// invalidation; other kinds only run the hook.
	CallNotify Call = "notify"
	// CallCheck is a call of Check, which a mirror also makes asynchronously.
	CallCheck Call = "check"
	// CallRoom is a call of Room, which disk space monitoring also makes
	// asynchronously.
	CallRoom Call = "room"
)

// asynchronous reports whether the timing of the call is outside a test's control.
func (c Call) asynchronous() bool { return c == CallNotify || c == CallCheck || c == CallRoom }

// readsData reports whether the call returns the data of records or blobs.
func (c Call) readsData() bool {
	return c == CallLoad || c == CallOpenBlob || c == CallIterate || c == CallNext || c == CallCurrentRecords
}

// Kind selects the effect of a [Fault] on the calls that it hits.
type Kind int

const (
	// Fail returns the error without calling the wrapped storage. A failed vote
	// or finish ends its transaction and releases its lock. Close and Abort
	// still reach the storage, because nothing else would release their
	// resources.
	Fail Kind = iota
	// Observe only runs the hook and waits for the delay.
	Observe
	// Hang blocks until [FaultyStorage.Release] and then continues. If the
	// context is done first, the call returns the context's error.
	Hang
	// HangHard blocks until [FaultyStorage.Release] and ignores the context,
	// like a system call on a dead disk.
	HangHard
	// LoseReply lets the call take effect and then returns the error.
	LoseReply
	// Corrupt falsifies the result. It flips a bit of the data (load, openblob,
	// iterate, next, currentrecords) or adds 1 to the tid (lasttid, finish, and
	// the Last of a vote). For other calls it acts like Fail. A backend of a test
	// [Mirror] never returns flipped data: like a file, whose checksums find the
	// damage, it returns a [*storage.CorruptError].
	Corrupt
	// Disconnect triggers [FaultyStorage.CutOff] at this call, which does not
	// reach the storage.
	Disconnect
)

// String returns the name of the kind in lower case.
func (k Kind) String() string {
	names := [...]string{"fail", "observe", "hang", "hang hard", "lose reply", "corrupt", "disconnect"}
	if k < 0 || int(k) >= len(names) {
		return fmt.Sprintf("kind %d", int(k))
	}
	return names[k]
}

// Fault describes a failure to inject. The zero value fails every call.
type Fault struct {
	Call Call // the calls to match; CallAny matches all
	Kind Kind
	// After is the number of matching calls to let through first, counted from
	// [FaultyStorage.Inject]. With 0, the next call is hit. A test must not rely
	// on the order of calls from different goroutines.
	After int
	// Times is the maximum number of calls to hit. 0 means no limit.
	Times int
	// Chance is the probability, up to 1, of hitting a call that the fields
	// above select. 0 means 1. Whether the nth call is hit depends only on Seed
	// and n.
	Chance float64
	Seed   uint64
	// Err, if set, is returned instead of an error that matches [ErrInjected].
	Err error
	// Delay is how long the call waits first. The wait ends early if the call's
	// context is done.
	Delay time.Duration
	// Hook runs in the calling goroutine before the call reaches the storage, or
	// afterwards with LoseReply. It may use the [FaultyStorage].
	Hook func()
}

// FailCall returns a fault that fails call number n, counting all calls of a
// storage from 0. To fail each call of a workload in turn, increment n until
// [FaultyStorage.Fired] returns 0.
func FailCall(n int) Fault { return Fault{After: n, Times: 1} }

// String describes the fault in one line, such as "fail vote, after 2, 1
// times".
func (f Fault) String() string {
	call := string(f.Call)
	if f.Call == CallAny {
		call = "any call"
	}
	parts := []string{fmt.Sprintf("%v %s", f.Kind, call)}
	if f.After > 0 {
		parts = append(parts, fmt.Sprintf("after %d", f.After))
	}
	if f.Times > 0 {
		parts = append(parts, fmt.Sprintf("%d times", f.Times))
	}
	if f.Chance > 0 {
		parts = append(parts, fmt.Sprintf("chance %g, seed %d", f.Chance, f.Seed))
	}
	if f.Delay > 0 {
		parts = append(parts, fmt.Sprintf("delay %v", f.Delay))
	}
	if f.Err != nil {
		parts = append(parts, fmt.Sprintf("error %q", f.Err))
	}
	if f.Hook != nil {
		parts = append(parts, "with a hook")
	}
	return strings.Join(parts, ", ")
}

// err returns the fault's error for a call.
func (f Fault) err(rec CallRecord) error {
	if f.Err != nil {
		return f.Err
	}
	return fmt.Errorf("%w: %v at call %d, %s", ErrInjected, f.Kind, rec.N, rec.Call)
}

// activeFault is an injected Fault. The injector's mutex guards it.
type activeFault struct {
	Fault
	seen, fired int
}

// hit counts a call and reports whether the fault hits it.
func (i *activeFault) hit(call Call) bool {
	if i.Call != call && (i.Call != CallAny || call.asynchronous()) {
		return false
	}
	n := i.seen - i.After
	i.seen++
	if n < 0 || i.Times > 0 && i.fired >= i.Times {
		return false
	}
	// Each call has its own generator, so that the decision for call n does not depend on
	// concurrency.
	if i.Chance > 0 && rand.New(rand.NewPCG(i.Seed, uint64(n))).Float64() >= i.Chance {
		return false
	}
	return true
}

// CallRecord describes a call that a [FaultyStorage] intercepted.
type CallRecord struct {
	N     int // sequence number from 0, not counting CallNotify, CallCheck and CallRoom
	Call  Call
	OID   storage.OID // the call's oid, or 0 if it has none
	TID   storage.TID // the tid argument (serial, before, from, ...), or the tid that finish returned
	Fault string      // the fault that hit the call, if any
	Done  bool        // whether the call has returned
	Err   error       // the error that the call returned
}

// String formats the record as one line.
func (r CallRecord) String() string {
	s := fmt.Sprintf("%d %s oid %v tid %v", r.N, r.Call, r.OID, r.TID)
	if r.Fault != "" {
		s += " [" + r.Fault + "]"
	}
	switch {
	case !r.Done:
		s += ": under way"
	case r.Err != nil:
		s += ": " + r.Err.Error()
	}
	return s
}
