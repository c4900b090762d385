package opening

import "context"

// PendingError reports that a reload has been accepted, and takes effect only with the next term.
type PendingError struct {
	// Await waits for that term, and returns an error if it lacks the change.
	Await func(context.Context) error
}

func (e *PendingError) Error() string { return "the change takes effect with the next term" }
