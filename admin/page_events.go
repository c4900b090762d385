package admin

import (
	"fmt"
	"slices"
)

// recentEvents merges the recorded events with the state changes of the backends, and returns the
// latest ones, newest first.
func recentEvents(m Mirror, events []pageEvent) []pageEvent {
	all := slices.Clone(events)
	for _, b := range m.Backends {
		all = append(all, stateEvents(b)...)
	}
	slices.SortStableFunc(all, func(a, b pageEvent) int { return b.At.Compare(a.At) })
	return all[:min(len(all), maxEventsShown)]
}

// stateEvents converts the history of a backend. It omits the state suspect before a failure and
// the start of a resync, and merges repetitions.
func stateEvents(b Backend) (all []pageEvent) {
	for i, c := range b.History {
		last := i == len(b.History)-1
		n := pageEvent{At: c.Time, Times: 1}
		if n.Tone, n.Text = describeChange(b.Name, c); n.Text == "" || c.To == suspect && !last && b.History[i+1].To == failed {
			continue
		}
		if len(all) > 0 && all[len(all)-1].Text == n.Text {
			n.Times += all[len(all)-1].Times
			all = all[:len(all)-1]
		}
		all = append(all, n)
	}
	return all
}

// reenabledReason is the reason with which a backend that is enabled again passes through the state failed,
// before its recovery starts. Nothing has gone wrong.
const reenabledReason = "re-enabled by an operator; resync pending"

func describeChange(name string, c Change) (tone, string) {
	why := trimReason(name, c.Reason)
	name = plain(name)
	switch {
	case c.From == c.To, c.To == recovering: // a repair is recorded separately; a resync is shown by its outcome
		return "", ""
	case c.To == failed && c.Reason == reenabledReason:
		return "", ""
	case c.To == inSync && c.From == recovering:
		return toneOK, name + " has recovered and is in sync"
	case c.To == inSync:
		return toneOK, name + " is in sync"
	case c.To == suspect:
		return toneWarn, fmt.Sprintf("A request to %s failed: %s", name, why)
	case c.To == failed && c.From == recovering:
		return toneBad, fmt.Sprintf("%s could not be recovered: %s", name, why)
	case c.To == failed:
		return toneBad, fmt.Sprintf("%s failed: %s", name, why)
	case c.To == disabled:
		return toneWarn, fmt.Sprintf("%s was disabled: %s", name, why)
	}
	if c.To == standby {
		return toneNeutral, name + " is ready as a spare"
	}
	return toneNeutral, name + " is replicating asynchronously"
}
