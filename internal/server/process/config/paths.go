package config

import (
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
)

// absolute does not resolve symbolic links; the input limits stop an %include cycle through one.
func absolute(path string) string { return osfile.Absolute(path) }

func mayExist(path string) bool { return osfile.MayExist(path) }

func hasRecord(dir string) bool { return statedir.HasRecord(dir) }
