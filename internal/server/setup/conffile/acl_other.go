//go:build !linux

package conffile

import "os"

// copyACL does nothing on this platform.
func copyACL(*os.File, string) error { return nil }
