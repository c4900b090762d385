//go:build long && linux

package zeoclient_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/storage"
)

// The server may be on another machine, where its own fsync does not reach the client's cache.
func TestClientMakesABlobInASharedDirectoryDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		opts, dir := sharingServer(t, "")
		txn, err := openClosing(t, opts).Begin(t.Context(), storage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		disk.Watch(dir)
		err = storeBlob(t.Context(), txn, 7, "content")
		disk.WantOrder("write 0x00/*/0x07/*")
		if err := errors.Join(err, txn.Abort(t.Context())); err != nil {
			t.Fatal(err)
		}
	})
}
