package packtime

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

// How long a pack waits for the backup.
const (
	backupWait        = time.Minute
	unknownBackupWait = 5 * time.Second // enough for an archiver that has just started
	backupPoll        = 50 * time.Millisecond
)

// AwaitBackup returns the last archived transaction, which a pack must not pass (rule K11), when it has
// reached need or when the wait is over. It calls waits once if it has to wait. If archived keeps failing,
// it returns a [BackupRefusal].
func AwaitBackup(ctx context.Context, archived func() (storage.TID, error), need storage.TID, waits func()) (storage.TID, error) {
	start := time.Now()
	for first := true; ; first = false {
		tid, err := archived()
		if err == nil && tid == 0 && need > 0 {
			err = errors.New("no transaction is archived yet")
		}
		switch waited := time.Since(start); {
		case err != nil && waited >= unknownBackupWait:
			return 0, BackupRefusal(fmt.Errorf("the progress of the backup is unknown: %w", err))
		case err == nil && (tid >= need || waited >= backupWait):
			return tid, nil
		case first:
			waits()
		}
		if err := backoff.Sleep(ctx, backupPoll); err != nil {
			return 0, err
		}
	}
}

// BackupRefusal returns the error of a pack that the backup prevents. It names the way out in its text,
// because a ZEO client can be sent no separate hint. It gives no command, which would lack the server and
// the pack time.
func BackupRefusal(cause error) error {
	const remedy = "pack again when the backup has caught up; " +
		"to lose the history that it lacks instead, pack through the admin API with -ignore-backup, or set PackOptions.IgnoreBackup in Go"
	return &storage.UnavailableError{Err: fmt.Errorf("%w: %w; %s", health.ErrPackNeedsBackup, cause, remedy)}
}
