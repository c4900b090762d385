//go:build !linux

package blobstore

// presence notices other writers of a directory only on Linux.
type presence struct{}

func (*presence) announce(string)  {}
func (*presence) seesOthers() bool { return false }
func (*presence) withdraw()        {}
