package cluster

import (
	"context"
	"strings"
)

// YieldError ends a term as a switchover does, so that host Next, which may be the leader itself, can open the
// mirrors for a restore.
type YieldError struct{ Next string }

func (e *YieldError) Error() string { return "host " + e.Next + " needs the mirrors for a restore" }

// LossError reports a start that was refused because it would give up more data than the operator has
// accepted. It ends a request for a forced takeover, which must not take effect later.
type LossError struct {
	Reason string
	Hints  []string // advice for the operator, one line each
}

func (e *LossError) Error() string { return strings.Join(e.Lines(), "; ") }

// Lines returns the reason and the hints.
func (e *LossError) Lines() []string { return append([]string{e.Reason}, e.Hints...) }

// PendingError reports that a reload has been accepted, and takes effect only with the next term.
type PendingError struct {
	// Await waits for that term, and returns an error if it lacks the change.
	Await func(context.Context) error
}

func (e *PendingError) Error() string { return "the change takes effect with the next term" }
