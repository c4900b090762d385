//go:build long && linux

package member

import (
	"errors"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// Otherwise a power cut could start a member on the log of a store that has been replaced (rule J4).
func TestMemberIsDurablyRetiredBeforeItsLogIsSetAside(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		d := stateDir(t.TempDir())
		err := errors.Join(os.MkdirAll(d.path(dataName, "member", "wal"), 0o700),
			os.WriteFile(d.path(dataName, "member", "wal", "0000000000000000-0000000000000000.wal"), nil, 0o600),
			d.setIdentity(identity{Store: store{ID: "old"}, Member: 1}))
		disk.Watch(string(d))
		if kept, failure := d.reset(); err != nil || failure != nil || kept == "" {
			t.Fatalf("the log is kept as %q: %v, %v", kept, err, failure)
		}
		disk.WantOrder("create etcd/identity.json", "remove etcd/member")
		disk.WantDurable()
	})
}

// A marker that came back would make the next use of -refound do nothing.
func TestRemovalOfTheRefoundMarkerIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		d := stateDir(t.TempDir())
		ended := d.endRefound()
		disk.Watch(string(d))
		_, err := d.refoundPending(false)
		if err := errors.Join(ended, err); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable()
	})
}
