package health

import "github.com/zeoraid/raidstorage/internal/base/latency"

// Timed is implemented by the Monitor of a mirror in this process.
type Timed interface {
	// FinishTimes returns how long each backend has taken to finish commits, by name.
	FinishTimes() map[string]latency.Counts
}

// FinishTimes returns [Timed.FinishTimes] of a mirror, or nil for any other storage.
func FinishTimes(mirror any) map[string]latency.Counts {
	if timed, ok := Of(mirror).(Timed); ok {
		return timed.FinishTimes()
	}
	return nil
}
