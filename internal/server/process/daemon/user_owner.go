package daemon

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// Owner is the user and the group of a server's files.
type Owner struct{ UID, GID int }

// OwnerOf returns the owner for the new files of a server: that of its state directory, or, before the
// first start, the user that is set up to run it.
func OwnerOf(cfg *config.Config) (Owner, error) {
	var stat syscall.Stat_t
	if syscall.Stat(cfg.HostStateDir(), &stat) == nil && stat.Uid != 0 {
		return Owner{int(stat.Uid), int(stat.Gid)}, nil
	}
	a, err := serverAccount(cfg)
	if a.uid == os.Geteuid() {
		a.gid = os.Getegid()
	}
	return Owner{a.uid, a.gid}, err
}

// CheckDir returns an error if o cannot create files in dir, which may be "". The process must be running as o or as root.
func (o Owner) CheckDir(dir string) error {
	return o.check(dir, accessRead|accessWrite|accessSearch)
}

// CheckFile is like [Owner.CheckDir], for reading a file. It accepts one that is missing in a reachable directory.
func (o Owner) CheckFile(path string) error { return o.check(path, accessRead) }

func (o Owner) check(path string, mode uint32) error {
	if o.UID == 0 || path == "" {
		return nil
	}
	var denial error
	examine := func() {
		if !accessDenied(path, mode) {
			return
		}
		remedy := fmt.Sprintf("chown %d %s", o.UID, plaintext.Typed(path))
		if dir := closedAncestor(path); dir != "" {
			remedy = "chmod o+x " + plaintext.Typed(dir)
		}
		denial = fmt.Errorf("the server's user %d cannot use %s; choose another place, or run as root: %s", o.UID, path, remedy)
	}
	if os.Geteuid() != 0 {
		examine()
		return denial
	}
	known, _ := lookupAccount(strconv.Itoa(o.UID)) // a user without an entry has no further groups
	err := account{uid: o.UID, gid: o.GID, groups: known.groups}.asRealUser(examine)
	return cmp.Or(err, denial)
}
