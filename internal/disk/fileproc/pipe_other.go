//go:build !linux

package fileproc

func enlargePipes() {}
