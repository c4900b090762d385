package present

import (
	"fmt"
	"slices"
	"time"
)

// The states of a backend, as the admin API names them.
const (
	Failed     = "failed"
	InSync     = "in sync"
	Suspect    = "suspect"
	Recovering = "recovering"
	Disabled   = "disabled"
	Following  = "following"
	Standby    = "standby"
)

// SlowLock is how long a client may hold the commit lock before it is pointed out.
const SlowLock = 5 * time.Second

// Tone is the severity of an item. Its value names a CSS class and an icon, so that colour is not
// the only indicator.
type Tone string

// The tones, from best to worst.
const (
	OK      Tone = "well"
	Neutral Tone = "calm"
	Busy    Tone = "work" // a resync or takeover is in progress
	Warn    Tone = "warn"
	Bad     Tone = "bad"
)

// Compare returns a positive number if t is worse than other, and a negative one if it is better.
func (t Tone) Compare(other Tone) int {
	order := []Tone{OK, Neutral, Busy, Warn, Bad}
	return slices.Index(order, t) - slices.Index(order, other)
}

// MayBeLost reports whether a backend has a fault, but stays in sync because it is the last replica.
func MayBeLost(state, reason string) bool { return state == InSync && reason != "" }

// BackendTone returns the severity of a backend's state.
func BackendTone(state, reason string) Tone {
	switch {
	case state == Following, state == InSync && !MayBeLost(state, reason):
		return OK
	case state == Recovering:
		return Busy
	case state == Standby:
		return Neutral
	case state == Suspect, state == Disabled:
		return Warn
	}
	return Bad
}

// BackupTone returns the severity of a backup's state.
func BackupTone(state string, warnings []string) Tone {
	switch {
	case state == "failing":
		return Bad
	case len(warnings) > 0:
		return Warn
	case state != "archiving":
		return Busy
	}
	return OK
}

// change is the underlying type of admin.Change. Package admin imports this one.
type change = struct {
	Kind   string    `json:"kind"`
	Time   time.Time `json:"time"`
	From   string    `json:"from"`
	To     string    `json:"to"`
	Reason string    `json:"reason,omitempty"`
}

// Outage returns when a backend that has been in its state since the given time stopped working,
// and its state before that. Failed resyncs do not end an outage. If the history does not reach back
// that far, before is "" and start is its oldest entry.
func Outage[C ~change](since time.Time, history []C) (start time.Time, before string) {
	for _, entry := range slices.Backward(history) {
		c := change(entry)
		if c.To == InSync || c.To == Following || c.To == Standby {
			return since, c.To
		}
		since = c.Time
	}
	return since, ""
}

// Behind corrects lag, the time between a backend's last transaction and the mirror's. After an idle
// period, that includes time before the backend left the in-sync set, when it lacked nothing. A
// resync is not corrected, because it may have started from an older state.
func Behind[C ~change](now time.Time, state string, lag time.Duration, history []C) time.Duration {
	if start, before := Outage(now, history); before == InSync && state != Recovering {
		return min(lag, now.Sub(start))
	}
	return lag
}

// Lag describes how far a backend is behind, briefly and in full. transactions is negative if it is
// unknown. Both results are "" for a spare.
func Lag(state string, transactions int64, lag time.Duration) (brief, full string) {
	commits := Count(transactions, "commit", "commits")
	switch {
	case state == Standby:
	case state == InSync, transactions == 0:
		brief = "none"
	case transactions < 0 && lag <= 0:
		brief = "unknown"
	case transactions < 0:
		brief = Duration(lag)
	case lag < time.Second:
		brief = commits
	default:
		return Duration(lag), commits + ", " + Duration(lag)
	}
	return brief, brief
}

// OnHost returns the end of the place of each backend on a host.
func OnHost(host string) string { return " on " + host }

// BackupWarning returns the message of a mirror's warning about a backup.
func BackupWarning(name, reason string) string { return "backup " + name + ": " + reason }

// PreviewRestore is the advice for a mirror that has no backend in sync.
const PreviewRestore = "if all backends have lost their files, keep the server running, and preview a recovery with: zeoraid restore -config FILE"

// StartHost returns the advice for a cluster host that is down.
func StartHost(name string) string {
	return "start host " + name + "; if it is running, check its network and its log"
}

// TwoVoters is why two hosts with an embedded etcd cannot fail over, even without a fault.
const TwoVoters = "one of two hosts is no majority; add a witness"

// TooFewWithout explains that a mirror, which needs some number of full backends, has only left of them on other hosts.
func TooFewWithout(host, mirror string, left, need int) string {
	if left == 0 {
		return fmt.Sprintf("only host %s has a full backend of mirror %s", host, mirror)
	}
	return fmt.Sprintf("mirror %s needs %d backends, but has only %d without host %s", mirror, need, left, host)
}
