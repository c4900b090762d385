package admin

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/text/present"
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
		if isReenabling(b.History, i) {
			continue
		}
		last := i == len(b.History)-1
		n := pageEvent{At: c.Time, Times: 1}
		n.Tone, n.Text = describeChange(b.Name, c)
		precedesFailure := c.To == present.Suspect && !last && b.History[i+1].To == present.Failed
		if n.Text == "" || precedesFailure {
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

// isReenabling reports whether entry i is the step with which a backend that is enabled again passes through
// the state failed, before its recovery starts. Nothing has gone wrong. Only the entry before it shows that,
// so the oldest entry gets the benefit of the doubt.
func isReenabling(history []Change, i int) bool {
	endsRecovery := history[i].From == present.Recovering && history[i].To == present.Failed
	return endsRecovery && (i == 0 || history[i-1].From == present.Disabled)
}

func describeChange(name string, c Change) (present.Tone, string) {
	why := trimReason(name, c.Reason)
	name = plain(name)
	switch {
	case c.From == c.To, c.To == present.Recovering: // a repair is recorded separately; a resync is shown by its outcome
		return "", ""
	case c.To == present.InSync && c.From == present.Recovering:
		return present.OK, name + " has recovered and is in sync"
	case c.To == present.InSync:
		return present.OK, name + " is in sync"
	case c.To == present.Suspect:
		return present.Warn, fmt.Sprintf("A request to %s failed: %s", name, why)
	case c.To == present.Failed && c.From == present.Recovering:
		return present.Bad, fmt.Sprintf("%s could not be recovered: %s", name, why)
	case c.To == present.Failed:
		return present.Bad, fmt.Sprintf("%s failed: %s", name, why)
	case c.To == present.Disabled:
		return present.Warn, fmt.Sprintf("%s was disabled: %s", name, why)
	}
	if c.To == present.Standby {
		return present.Neutral, name + " is ready as a spare"
	}
	return present.Neutral, name + " is replicating asynchronously"
}
