//go:build long && linux

package main

import (
	"encoding/binary"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// A damaged oid hides a record from a rebuilt index. The backup repairs it only after the start.
func TestLastBackendRebuildsItsIndexAfterTheBackupHasRepairedAnOID(t *testing.T) {
	e := newArchivedExample(t, "")
	e.edit(e.section("second", 2), "")
	e.do("reload")
	e.publish("current")
	current, err := storage.Load(t.Context(), client(t, e.zeo), exampleNews)
	testutil.Must(t, err)
	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7000))
	e.stop()

	path := e.disk(1) + "/Data.fs"
	header := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, uint64(exampleNews)), uint64(current.Serial))
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	testutil.Must(t, err)
	_, err = f.WriteAt([]byte{1}, int64(strings.Index(readText(t, path), string(header))+5))
	testutil.Must(t, err, f.Close(), os.Remove(path+".index"))
	e.start()

	awaitCondition(t, "the current revision", func() bool {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{e.zeo}}) // with an empty cache
		if err != nil {
			return false // the backend is being reopened
		}
		defer c.Close()
		rev, err := storage.Load(t.Context(), c, exampleNews)
		return err == nil && rev.Serial == current.Serial
	})
	e.publish("later")
	e.wantNews("later")
}
