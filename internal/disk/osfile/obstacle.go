package osfile

import (
	"slices"
	"strings"
	"syscall"
)

// NamesObstacle reports whether the text of an error names a condition that blocks access to intact
// files, and that an operator can remove: permissions, a read-only or full disk, or a lack of file
// descriptors. It takes text because the errors of other processes arrive as such.
func NamesObstacle(text string) bool {
	text = strings.ToLower(text)
	return slices.ContainsFunc([]syscall.Errno{syscall.EACCES, syscall.EPERM, syscall.EROFS, syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE},
		func(errno syscall.Errno) bool { return strings.Contains(text, errno.Error()) }) // the text of EMFILE is part of that of ENFILE
}
