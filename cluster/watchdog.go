package cluster

import (
	"errors"
	"time"
)

// ZEO's clients notice that their server is lost when their connections end. Those of a process that
// hangs do not, though another host leads by then. So a second process, its keeper, ends it: one that
// hangs cannot do so itself.
//
// The server sends a sign through a pipe, several times in its patience, and the keeper counts how
// often there was none. It does not compare times: where the machine was suspended, or a container
// frozen, both have slept, and that counts as one missing sign.
const (
	heartbeatArmed      = 'w' // the server works, and is to be ended if it hangs
	heartbeatDisarmed   = 'r' // it works, and may hang
	maxMissedHeartbeats = 10  // so many missing signs are too many
)

// What the keeper's process has from the server, after its standard files.
const (
	heartbeatFD = 3 // the pipe's end
	serverPidFD = 4 // a pidfd: whatever the keeper ends is that process, and none that got its number
)

// HungError reports that the watchdog has killed an unresponsive server.
type HungError struct {
	Silent time.Duration // how long the server sent no heartbeat
}

func (e *HungError) Error() string {
	return "the server was unresponsive for " + e.Silent.String() + " and was killed so that its clients fail over"
}

var errNotWatchdog = errors.New("this process was not started by Keep")
