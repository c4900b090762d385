package archive

import (
	"context"
	"time"
)

// SetClaimPoll spares a test that simulates months a listing for every ten seconds.
func (ar *Archiver) SetClaimPoll(poll time.Duration) { ar.claimPoll = poll }

// HangWrite starts a write to a [Dir] that blocks until resume is closed, and abandons it.
func HangWrite(dir Store, resume <-chan struct{}) {
	ctx, abandon := context.WithCancel(context.Background())
	defer abandon()
	_ = dir.(*dirStore).write(ctx, 0, func() error {
		abandon()
		<-resume
		return nil
	})
}
