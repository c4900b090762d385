//go:build !unix

package fdlimit

func openFileLimit() (limit int, ok bool) { return 0, false }

func lowestFree() int { return 0 }
