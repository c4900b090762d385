// Package release derives the version that zeoraid and its packages show from the module version
// that Go records in a binary.
package release

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Next is the number of the newest section of CHANGELOG.md. Untagged builds are development
// versions of at least this release.
const Next = "0.11.0"

// Version identifies a build.
type Version struct {
	Number     string // release number, such as "1.2.3"
	Prerelease string // the release candidate that the build is or follows, such as "rc.1"
	Dev        bool   // the commit has no tag
	Time       string // commit time of an untagged build as YYYYMMDDhhmmss in UTC, if known
	Commit     string // abbreviated commit hash of an untagged build, if known
	Modified   bool   // the working tree had uncommitted changes
}

// Parse interprets a Go module version: a tag such as v1.2.3 or v1.2.3-rc.1, or a pseudo-version.
// Any other string, such as "(devel)", is a development version of [Next].
func Parse(module string) Version {
	module, modified := strings.CutSuffix(module, "+dirty")
	module, known := strings.CutPrefix(module, "v")
	if !known {
		return Version{Number: Next, Dev: true}
	}
	v := Version{Modified: modified}
	v.Number, v.Prerelease, _ = strings.Cut(module, "-")

	// A pseudo-version is v0.0.0-TIME-COMMIT before the first tag, v1.2.4-0.TIME-COMMIT after
	// v1.2.3, and v1.2.3-rc.1.0.TIME-COMMIT after v1.2.3-rc.1.
	m := regexp.MustCompile(`^(?:(?:(.+)\.)?0\.)?(\d{14})-([0-9a-f]{12})$`).FindStringSubmatch(v.Prerelease)
	if m == nil {
		return v
	}
	v.Dev = true
	v.Prerelease = m[1]
	v.Time = m[2]
	v.Commit = m[3]
	if slices.Compare(components(v.Number), components(Next)) < 0 {
		v.Number, v.Prerelease = Next, ""
	}
	return v
}

func components(number string) []int {
	var all []int
	for part := range strings.SplitSeq(number, ".") {
		n, _ := strconv.Atoi(part) // Go accepts only numeric components
		all = append(all, n)
	}
	return all
}

// String returns the version without the commit, such as "1.2.3", "1.2.3-rc.1" or "1.2.3-dev".
func (v Version) String() string {
	s := v.Number
	if v.Prerelease != "" {
		s += "-" + v.Prerelease
	}
	if v.Dev {
		s += "-dev"
	}
	return s
}
