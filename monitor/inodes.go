package monitor

import (
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// WarningInodesLow is the kind of the warning that a backend's file system is running out of inodes.
const WarningInodesLow = "inodes-low"

// maxInodeReserve caps the threshold, which is otherwise a tenth of all inodes.
const maxInodeReserve = 100_000

// inodesLowLocked reports whether r has too few free inodes, with the same hysteresis as isLow.
func (m *Monitor) inodesLowLocked(r raidstorage.Room, was bool) bool {
	least := min(r.Inodes/10, maxInodeReserve)
	if was {
		least += least / 10
	}
	return m.least >= 0 && r.FreeInodes < least
}

// reportInodes raises, updates or clears a backend's inode warning.
func (m *Monitor) reportInodes(backend string, r raidstorage.Room, low bool) {
	if !low {
		m.cfg.Mirror.ClearWarning(WarningInodesLow, backend)
		return
	}
	m.cfg.Mirror.SetWarning(raidstorage.Warning{
		Kind: WarningInodesLow, Backend: backend,
		Message: fmt.Sprintf("only %d of %d inodes are free at %s", r.FreeInodes, r.Inodes, r.InodePath),
		Hint:    "remove files or enlarge the file system: blobs cannot be stored without free inodes, even if there is free space",
	})
}
