//go:build !linux

package cluster

import "time"

// sinceBoot is the time of day: Go's monotonic clock stands still while some machines sleep.
func sinceBoot() time.Duration { return time.Duration(time.Now().UnixNano()) }
