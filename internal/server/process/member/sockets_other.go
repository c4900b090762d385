//go:build !linux

package member

func limitSilence() {}
