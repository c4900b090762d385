package cluster

import (
	"errors"
	"time"
)

// ZEO clients fail over only when their connections close. The connections of a hung process stay
// open even after another host has taken over, so a watchdog process kills it.
//
// The server sends several heartbeats per timeout through a pipe, and the watchdog counts the
// missed ones. It does not compare times: if the machine was suspended or the container frozen,
// both processes were paused, and that counts as a single missed heartbeat.
const (
	heartbeatArmed      = 'w' // kill the server if it hangs from now on
	heartbeatDisarmed   = 'r' // let the server hang
	maxMissedHeartbeats = 10  // also the number of heartbeats per timeout
)

// The file descriptors that the watchdog inherits from the server.
const (
	heartbeatFD = 3 // the read end of the pipe
	serverPidFD = 4 // a pidfd, so that a reused pid is never killed
)

// HungError reports that the watchdog has killed an unresponsive server.
type HungError struct {
	Silent time.Duration // how long the server sent no heartbeat
}

func (e *HungError) Error() string {
	return "the server was unresponsive for " + e.Silent.String() + " and was killed so that its clients fail over"
}

var errNotWatchdog = errors.New("this process was not started by StartWatchdog")
