package archive

import "time"

// SetClaimPoll spares a test that simulates months a listing for every ten seconds.
func (ar *Archiver) SetClaimPoll(poll time.Duration) { ar.claimPoll = poll }
