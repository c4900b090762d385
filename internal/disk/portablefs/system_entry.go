package portablefs

import "slices"

// IsSystemEntry reports whether name is one that a file system or a NAS adds to directories. Such an entry
// holds no live data, and is often read-only or unreadable.
func IsSystemEntry(name string) bool {
	return slices.Contains([]string{
		"lost+found", ".snapshot", ".snapshots", "~snapshot", ".zfs", "#snapshot", "#recycle", "@eaDir", "@Recycle",
		"@Recently-Snapshot", "$RECYCLE.BIN", "System Volume Information",
	}, name)
}
