package main

import (
	"context"
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

func (e env) version(_ context.Context, args []string) int {
	set := e.newFlagSet("zeoraid version", "", "Prints the version, the commit, the Go version and the platform.")
	if status, ok := e.parse(set, args, 0, 0); !ok {
		return status
	}
	printLine(e.stdout, "%s", versionLine(buildInfo()))
	return exitClean
}

func buildInfo() *debug.BuildInfo {
	if info, ok := debug.ReadBuildInfo(); ok {
		return info
	}
	return &debug.BuildInfo{}
}

// versionLine describes a build. It prefers the commit in the module version, because go install
// records no VCS settings and must print the same line as a packaged build.
func versionLine(info *debug.BuildInfo) string {
	v := release.Parse(info.Main.Version)
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && v.Commit == "" {
			v.Commit = s.Value
		}
	}
	var facts []string
	if v.Commit != "" {
		facts = append(facts, "commit "+v.Commit)
	}
	if v.Modified {
		facts = append(facts, "modified")
	}
	facts = append(facts, runtime.Version(), runtime.GOOS+"/"+runtime.GOARCH)
	return fmt.Sprintf("zeoraid %s (%s)", v, strings.Join(facts, ", "))
}
