//go:build unix

package fileproc

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

func ownerOf(info fs.FileInfo) Owner {
	st := info.Sys().(*syscall.Stat_t)
	return Owner{User: int(st.Uid), Group: int(st.Gid)}
}

// setAccess implements [Process.SetAccess]. It attempts every change, even after one has failed.
func setAccess(path string, want Owner, perm fs.FileMode) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	has := ownerOf(info)
	if os.Geteuid() != 0 { // only root can give a file away
		want.User = has.User
	}
	if has == want && info.Mode().Perm() == perm {
		return nil
	}
	// Root must not follow a link that the directory's owner has put in place of the file.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close() // nothing was written
	if has.Group != want.Group {
		if err = f.Chown(-1, want.Group); err != nil {
			perm = perm&^0o070 | perm&0o007<<3
		}
	}
	// A needless chmod would clear the setgid bit of a directory whose group this user is not in.
	if info.Mode().Perm() != perm && f.Chmod(perm|info.Mode()&fs.ModeSetgid) != nil {
		err = errors.Join(err, f.Chmod(perm)) // systemd's RestrictSUIDSGID refuses that bit
	}
	if has.User != want.User {
		err = errors.Join(err, f.Chown(want.User, -1))
	}
	return err
}
