package filestorage

import (
	"context"
	"errors"
	"io"
)

// RecoverThrough is Recover with a disk in between, whose argument states whether a read bypasses the page cache.
func RecoverThrough(ctx context.Context, damaged, fresh string, opts InspectOptions, disk func(file io.ReaderAt, direct bool) io.ReaderAt) error {
	in, err := inspect(damaged, opts)
	if err != nil {
		return err
	}
	in.sectors.cached, in.sectors.direct = disk(in.f, false), disk(in.f, true)
	_, err = in.recoverTo(ctx, fresh)
	return errors.Join(err, in.close())
}
