package localuser

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// CanAllConnect reports whether the permissions of a Unix socket and its directories admit every user. A socket
// that does not exist admits none.
func CanAllConnect(socket string) bool {
	if isAbstract := strings.HasPrefix(socket, "@"); isAbstract {
		return true
	}
	path, err := filepath.Abs(socket)
	if err == nil {
		path, err = filepath.EvalSymlinks(path) // any user can choose this path instead
	}
	if err != nil || !othersHave(path, 0o002) {
		return false
	}
	for path != filepath.Dir(path) {
		path = filepath.Dir(path)
		if !othersHave(path, 0o001) {
			return false
		}
	}
	return true
}

func othersHave(path string, permission fs.FileMode) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&permission != 0
}
