package archive

import "context"

// verifyProgress receives the step of a verification, and how much of it is done. total is 0 if it is unknown.
// The calls are not concurrent.
type verifyProgress = func(step string, done, total int64)

// Verify is [Archive.Verify] with progress.
func (privateAPI) Verify(ctx context.Context, a *Archive, opts VerifyOptions, progress verifyProgress) (VerifyReport, error) {
	return a.verify(ctx, opts, progress)
}

func ignoreProgress(string, int64, int64) {}
