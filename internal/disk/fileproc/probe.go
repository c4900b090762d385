package fileproc

import (
	"context"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

// Probe returns a [*diskguard.HungError] if the disk of path does not respond within
// [diskguard.OptionalTimeout]. It leaves no thread of this process in the kernel, where that would block a
// change of user. A nil Process checks nothing.
func (p *Process) Probe(path string) error {
	if p == nil {
		return nil
	}
	p.Start()
	return diskguard.New(path).Do(context.Background(), diskguard.OptionalTimeout, func() error {
		// Any answer suffices. NFS may answer Stat from its cache, but not the opening of a directory.
		_, _ = p.Stat(path)
		_, _ = p.ReadDir(filepath.Dir(path))
		return nil
	})
}
