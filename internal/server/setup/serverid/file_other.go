//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package serverid

// These platforms have neither inodes nor flock, so paths and start times identify a server.

import "io/fs"

func inodeOf(fs.FileInfo) (device, inode uint64) { return 0, 0 }

func isUnlocked(string) bool { return false }
