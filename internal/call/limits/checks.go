package limits

import "time"

// CheckTurn is the time between the routine checks of a disk.
const CheckTurn = 2 * time.Second

// IdleTurns returns how many turns one check covers, on a server with that many storages, while nothing happens.
// The checks of up to a hundred idle storages then cost no more than those of twenty.
func IdleTurns(storages int) int {
	const storagesPerTurn, maxTurns = 20, 5
	return min(1+(storages-1)/storagesPerTurn, maxTurns)
}

// Idling counts the turns of a routine check in which nothing has happened. The zero value is ready to use.
type Idling struct {
	activity uint64
	turns    int
}

// Skips is called in each turn, and reports whether the check may be omitted. That is so if activity, a counter,
// has not changed and fewer than idleTurns turns have passed since the last check.
func (i *Idling) Skips(activity uint64, idleTurns int) bool {
	i.turns++
	if activity == i.activity && i.turns < idleTurns {
		return true
	}
	*i = Idling{activity: activity}
	return false
}
