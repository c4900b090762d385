package zeoserver

import "github.com/zeoraid/raidstorage/internal/base/opening"

// privateAPI is the result of opening.Private[*Server].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// New is [New] with a function that replaces [Config.TempDirs], unless it is nil. It is called for each temporary file.
func (privateAPI) New(cfg Config, tempDirs func(storage string) []string) (*Server, error) {
	return newWithTempDirs(cfg, tempDirs)
}
