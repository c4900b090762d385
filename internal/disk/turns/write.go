package turns

import (
	"context"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// WriteOut sends the n bytes that a job has just written at off to the disk, if the job must take turns. Otherwise they
// would reach it in bulk, with the next fsync. That fsync does not repeat an error that WriteOut has returned.
func (d *Disk) WriteOut(ctx context.Context, f *os.File, off, n int64) error {
	if !d.Paces(ctx) {
		return nil
	}
	return d.Do(ctx, func() error {
		defer d.Sample(f)
		return osfile.WriteOut(f, off, n)
	})
}
