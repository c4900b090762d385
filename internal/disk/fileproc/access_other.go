//go:build !unix

package fileproc

import "io/fs"

func ownerOf(fs.FileInfo) Owner { return Owner{} }

func setAccess(string, Owner, fs.FileMode) error { return nil }
