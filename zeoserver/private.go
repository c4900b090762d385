package zeoserver

import "github.com/zeoraid/raidstorage/internal/base/opening"

// privateAPI is the result of opening.Private[*Server].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// SetTempDirs replaces [Config.TempDirs] with a function, which is called for each temporary file.
func (privateAPI) SetTempDirs(c *Config, dirs func(storage string) []string) { c.tempDirs = dirs }
