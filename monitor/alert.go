package monitor

import (
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// News is an alert for the event program. It reports a change of state since the previous alert.
type News struct {
	Event     string // one of the event constants
	Member    string // the backend; empty if the alert concerns the whole mirror
	Condition string // the mirror's current condition, even if the alert concerns a backend
	Reason    string // may be empty
	Warning   string // the Kind of the [raidstorage.Warning], for WarningRaised and WarningCleared
}

// The events. Each temporary problem has a second event that reports its end.
const (
	MirrorFailed      = "mirror-failed"      // the mirror does not accept commits
	MirrorWorks       = "mirror-works"       // the mirror accepts commits again
	MemberFailed      = "member-failed"      // a backend has failed
	MemberDisabled    = "member-disabled"    // an operator has disabled a backend
	MemberWorks       = "member-works"       // a backend has recovered and caught up
	DiskLow           = "disk-low"           // a backend is low on disk space
	DiskEnough        = "disk-enough"        // a backend has enough disk space again
	VerificationFound = "verification-found" // a scrub found differences, or blobs that are missing on every backend
	WarningRaised     = "warning"            // any [raidstorage.Warning] except low disk space
	WarningCleared    = "warning-cleared"    // such a warning has ended
)

// memberRepaired is the event for a backend whose disk has returned damaged data, which was repaired.
const memberRepaired = "member-repaired"

// String describes the alert in one sentence.
func (n News) String() string {
	texts := map[string]string{
		MirrorFailed: "is not accepting commits", MirrorWorks: "is accepting commits again",
		MemberFailed: "has failed", MemberDisabled: "was disabled", MemberWorks: "has recovered",
		DiskLow: "is low on disk space", DiskEnough: "has enough disk space again",
		VerificationFound: "failed verification", memberRepaired: "was repaired",
		WarningRaised: "has the warning " + n.Warning, WarningCleared: "no longer has the warning " + n.Warning,
	}
	target := "the mirror"
	if n.Member != "" {
		target = "backend " + n.Member
	}
	text := target + " " + texts[n.Event]
	if n.Reason != "" {
		text += ": " + n.Reason
	}
	return text
}

// subject is something whose state is tracked and alerted on separately. backend is empty for the
// mirror as a whole.
type subject struct{ kind, backend string }

const (
	subjectMirror       = "mirror"
	subjectBackend      = "member"
	subjectDisk         = "disk"
	subjectRepair       = "repair"
	subjectVerification = "verification"
	subjectWarning      = "warning:" // followed by its kind
)

// state is the current state of a subject. An alert is due when value differs from the last one
// that was reported.
type state struct {
	value string // empty means healthy, which is also the initial value
	alert News
}

// resyncsAfterFailure reports whether a recovering backend had failed. It has not if it is new, is
// changing its role or was disabled: an operator knows about those.
func resyncsAfterFailure(st raidstorage.Status, b raidstorage.BackendStatus) bool {
	if b.Role != storage.RoleFull {
		return false
	}
	for _, e := range slices.Backward(b.History) {
		if e.To == raidstorage.StateInSync || e.To == raidstorage.StateDisabled {
			return e.To == raidstorage.StateInSync
		}
		if e.From == raidstorage.StateDisabled { // it was disabled before this process started
			return false
		}
	}
	return !slices.Contains(st.Membership.New, b.Name)
}

// subjects returns the state of all subjects, starting with the mirror itself. It omits a backend
// whose resync an operator has started, so that its last alert stays in effect.
func subjects(st raidstorage.Status, usage func(backend string) Room) (order []subject, states map[subject]state) {
	states = make(map[subject]state)
	add := func(what, backend, event, value, reason string) {
		s := subject{what, backend}
		order = append(order, s)
		states[s] = state{value, News{Event: event, Member: backend, Condition: st.Condition.String(), Reason: reason}}
	}
	if st.Condition == raidstorage.Failed {
		add(subjectMirror, "", MirrorFailed, MirrorFailed, st.Reason)
	} else {
		add(subjectMirror, "", MirrorWorks, "", "")
	}
	for _, b := range st.Backends {
		switch b.State {
		case raidstorage.StateInSync, raidstorage.StateFollowing, raidstorage.StateStandby:
			if b.MayBeLost() {
				add(subjectBackend, b.Name, MemberFailed, MemberFailed, b.Reason)
			} else {
				add(subjectBackend, b.Name, MemberWorks, "", "")
			}
		case raidstorage.StateFailed, raidstorage.StateSuspect:
			add(subjectBackend, b.Name, MemberFailed, MemberFailed, b.Reason)
		case raidstorage.StateDisabled:
			add(subjectBackend, b.Name, MemberDisabled, MemberDisabled, b.Reason)
		case raidstorage.StateRecovering:
			if resyncsAfterFailure(st, b) {
				add(subjectBackend, b.Name, MemberFailed, MemberFailed, "a resync is in progress")
			}
		}
	}
	for _, b := range st.Backends {
		if low := usage(b.Name).Low; low != "" {
			add(subjectDisk, b.Name, DiskLow, DiskLow, low)
		} else {
			add(subjectDisk, b.Name, DiskEnough, "", "")
		}
		if e, ok := lastRepair(b); ok { // one incident can take thousands of repairs, so the value changes only once an hour
			add(subjectRepair, b.Name, memberRepaired, e.Time.Truncate(time.Hour).String(), e.Reason+"; check the disk")
		}
	}
	if st.Scrub != nil && st.Scrub.Last != nil && st.Scrub.Last.Findings > 0 {
		last := st.Scrub.Last
		value, reason := last.Ended.Format(time.RFC3339Nano), fmt.Sprintf("backends differ: %d findings, %d repaired", last.Findings, last.Repaired)
		if lost := last.LostBlobs; lost != nil && lost.Count*int64(len(last.Backends)) >= last.Findings {
			value, reason = lost.String(), lost.String() // report once: all backends match, and there may be no remedy
		} else if n := last.Archives.Findings; n == last.Findings {
			reason = fmt.Sprintf("backends differ from a backup: %d findings", n)
		}
		add(subjectVerification, "", VerificationFound, value, reason)
	}
	for _, w := range st.Warnings {
		if w.Kind != raidstorage.WarningDiskLow { // low disk space has its own events
			s, v := warningState(w, st.Condition.String())
			order, states[s] = append(order, s), v
		}
	}
	return order, states
}

// lastRepair returns the latest repair of a backend that has had checksum errors.
func lastRepair(b raidstorage.BackendStatus) (raidstorage.Event, bool) {
	for _, e := range slices.Backward(b.History) {
		if e.Kind == raidstorage.EventRepair {
			return e, b.Counters.ChecksumErrors > 0
		}
	}
	return raidstorage.Event{}, false
}

// warningState returns the subject and state of an active warning. A warning that was cleared and
// raised again has a new value, and is reported again.
func warningState(w raidstorage.Warning, condition string) (subject, state) {
	reason := w.Message
	if w.Hint != "" {
		reason += "; " + w.Hint
	}
	return subject{subjectWarning + w.Kind, w.Backend},
		state{w.Since.Format(time.RFC3339Nano), News{
			Event:     WarningRaised,
			Member:    w.Backend,
			Condition: condition,
			Reason:    reason,
			Warning:   w.Kind,
		}}
}
