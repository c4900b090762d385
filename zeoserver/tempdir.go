package zeoserver

import (
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/internal/fdlimit"
	"github.com/zeoraid/raidstorage/internal/tempdir"
)

// tempDirs are directories for files on their way, in the order of preference. The last one is for when there is no other.
type tempDirs struct {
	dirs  []string
	disks *tempdir.Disks
}

// create makes a file in the first directory where that works. The error is that of all.
func (t tempDirs) create(pattern string) (*os.File, error) {
	if err := fdlimit.Check(fdlimit.ClientFile); err != nil {
		return nil, err
	}
	last := len(t.dirs) - 1
	f, err := t.disks.Create(t.dirs[:last], pattern)
	if f == nil {
		var lastErr error
		f, lastErr = t.disks.Create(t.dirs[last:], pattern)
		err = errors.Join(err, lastErr)
	}
	if f != nil {
		return f, nil
	}
	return nil, err
}
