//go:build !darwin && !freebsd && !linux

package filestorage

func diskInodes(string) (free, total int64) { return 0, 0 }
