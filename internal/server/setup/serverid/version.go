package serverid

import (
	"runtime/debug"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

// Version returns the version of this module in the running program, which may also be that of a library user.
func Version() string {
	const path = "github.com/zeoraid/raidstorage"
	var version string
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, module := range append(info.Deps, &info.Main) {
			if module.Path == path {
				version = module.Version
			}
		}
	}
	return release.Parse(version).String()
}
