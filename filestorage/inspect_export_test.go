package filestorage

import (
	"context"
	"io"
)

// RecoverThrough is Recover with a disk in between, whose argument states whether a read bypasses the page cache.
func RecoverThrough(ctx context.Context, damaged, fresh string, opts InspectOptions, disk func(file io.ReaderAt, direct bool) io.ReaderAt) error {
	tools := offlineTools()
	tools.WrapDisk = disk
	_, err := tools.Recover(ctx, damaged, fresh, opts.offline())
	return err
}
