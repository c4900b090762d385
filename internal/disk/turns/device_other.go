//go:build !unix

package turns

import "io/fs"

func deviceOf(fs.FileInfo) uint64 { return 0 }
