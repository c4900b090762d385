package main

import (
	"context"
	"errors"
	"flag"

	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

func (c *showCommand) defineBlobFlag(set *flag.FlagSet) {
	set.Func("o", "write the contents of the blob at PATH, such as /Plone/report/file/_blob, to the new `FILE`", func(file string) error {
		if file == "" {
			return errors.New("expected the name of a new file")
		}
		c.blobFile = file
		return nil
	})
}

// checkBlobFile refuses a bad name before the source is read, which can take long for an archive.
func (c *showCommand) checkBlobFile() error {
	if c.blobFile == "" {
		return nil
	}
	return location.CheckOutput(c.blobFile)
}

func (c *showCommand) writeBlob(ctx context.Context, at storage.TID) error {
	return c.printer.Blob(ctx, at, c.path, c.blobFile, func(bytes int64) {
		c.progress.show(func() string { return "wrote " + plaintext.Size(bytes) })
	})
}
