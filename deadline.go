package raidstorage

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

// Any call to a backend may hang, so every call has a deadline. Commits, and other calls that must
// be ordered with them, run on the backends' workers (see round). Client loads run in the client's
// goroutine (see read). All other calls go through package deadline, directly or by way of
// session.timely.

// silence is how long a backend may stay silent after the others have answered; see silenceOf.
const silence = 5 * time.Second

// silenceOf returns the silence tolerated in a call with this timeout. An operator who configures
// a longer timeout than the default knows of disks that stall.
func silenceOf(timeout time.Duration) time.Duration { return max(silence, timeout/6) }

// readTimeout returns the current Timeouts.Read.
func (m *Mirror) readTimeout() time.Duration { return m.tuned().Timeouts.Read }

// detached returns the policy for a call that may ignore its context. The call runs in a goroutine
// of the mirror, and is abandoned if it has not returned Timeouts.Read after its cancellation.
func (m *Mirror) detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Start: m.run, Grace: m.readTimeout()}
}
