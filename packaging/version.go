package main

import (
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/release"
)

// archiveVersion returns the version for the names of archives, which includes the commit of an
// untagged build.
func archiveVersion(v release.Version) string {
	if v.Dev {
		return v.String() + "-" + v.Commit
	}
	return v.String()
}

// debianVersion returns the version in dpkg's format. "~" sorts before the release, "dev" before
// "rc", and untagged builds sort by commit time.
func debianVersion(v release.Version) string {
	var parts []string
	if v.Prerelease != "" {
		parts = append(parts, strings.ReplaceAll(v.Prerelease, "-", "."))
	}
	if v.Dev {
		parts = append(parts, "dev"+v.Time, v.Commit)
	}
	if len(parts) == 0 {
		return v.Number
	}
	return v.Number + "~" + strings.Join(parts, ".")
}

// pythonVersion returns the version in the format of PEP 440.
func pythonVersion(v release.Version) string {
	number := v.Number + strings.ReplaceAll(v.Prerelease, ".", "") // "rc.1" becomes "rc1"
	switch {
	case !v.Dev:
		return number
	case v.Prerelease != "":
		return number + ".post" + v.Time + "+" + v.Commit // ".dev" would sort before the release candidate
	}
	return number + ".dev" + v.Time + "+" + v.Commit
}
