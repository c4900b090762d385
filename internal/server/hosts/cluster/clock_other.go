//go:build !linux

package cluster

import "time"

// sinceBoot uses the wall clock, because Go's monotonic clock stops while some machines are
// suspended.
func sinceBoot() time.Duration { return time.Duration(time.Now().UnixNano()) }
