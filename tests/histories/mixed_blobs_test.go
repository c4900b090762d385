package histories_test

import (
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
)

// blobDisk restarts the mirror without the blob disk of an in-sync backend, or mounts that disk
// again over the directory that was used in the meantime. Another in-sync backend has all blobs,
// and enough backends remain to start.
func (r *mixedRun) blobDisk(rng *rand.Rand) {
	r.restart(rng)
	r.healAll()
	record := r.reg.record()
	d := r.pickDisk(rng)
	whole := slices.Contains(record.InSync, d.name) && record.Identities[d.name] == d.identity()
	if whole && d.server == nil && d.mem == nil && len(record.InSync) > r.cfg.StartQuorum {
		mount, disk := filepath.Join(d.dir, "blobs"), filepath.Join(d.dir, "unmounted")
		swap := filepath.Join(d.dir, "swap")
		err := os.Rename(mount, swap)
		if err == nil {
			err = os.Rename(disk, mount)
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		if err = errors.Join(err, os.Rename(swap, disk)); err != nil {
			r.failf("blobs of %v: %w", d, err)
		}
		r.note("      without the blobs of %v", d)
	}
	r.start()
}
