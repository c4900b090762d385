package rules

import (
	"slices"
	"strings"
	"testing"
)

// A part lists folders whose packages may import each other. "." is the root package.
type part []string

// layers returns the parts of the module, from the top. A package imports only from its own part and from lower layers.
func layers() [][]part {
	return [][]part{
		{{"tests", "internal/testkit", "filestorage/internal/logtest"}, {"cmd"}, {"examples"}, {"packaging"}},
		{{"internal/server", "config", "admin", "door"}},
		{{"backup"}, {"metrics"}},
		{{"internal/services"}},
		{{"archive"}, {"monitor"}, {"storagetest"}},
		{{".", "internal/mirror"}, {"filestorage"}, {"memstorage"}, {"zeoclient"}, {"zeoserver"}, {"kv"}},
		{{"internal/inspect"}},
		{{"internal/state"}},
		{{"internal/replica"}},
		{{"internal/disk"}, {"internal/zeo"}, {"zodb"}},
		{{"internal/access"}, {"internal/call"}, {"internal/format"}, {"internal/text"}},
		{{"storage"}},
		{{"internal/base"}},
	}
}

func isIn(path string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") })
}

// placeOf returns the layer of a package, counted from the top, and its part. The part is nil if the table lacks it.
func placeOf(path string) (depth int, _ part) {
	if path == "" {
		path = "."
	}
	for depth, layer := range layers() {
		for _, p := range layer {
			if isIn(path, p...) {
				return depth, p
			}
		}
	}
	return 0, nil
}

// mayImport reports whether package from may import package to. Both are paths within the module,
// and "" is the root. Tests may import whatever they compose.
func mayImport(from, to string) bool {
	if from == "" && isIn(to, "zodb", "internal/zeo", "internal/format/pickle", "internal/format/pickleref", "internal/format/btrees") {
		return false // the mirror knows no pickles and no protocol
	}
	fromDepth, fromPart := placeOf(from)
	toDepth, toPart := placeOf(to)
	return fromPart != nil && toPart != nil && (fromDepth < toDepth || slices.Equal(fromPart, toPart))
}

func TestLayersSeparateTheParts(t *testing.T) {
	t.Parallel()
	tests := []struct {
		from, to string
		want     bool
	}{
		{"", "internal/mirror/guard", true},
		{"", "internal/replica/compare", true},
		{"", "memstorage", false},
		{"", "internal/format/pickleref", false},
		{"internal/replica/compare", "", false},
		{"internal/base/pool", "storage", false},
		{"storage", "", false},
		{"storage", "internal/zeo/zeowire", false},
		{"memstorage", "storage", true},
		{"memstorage", "internal/format/pickleref", true},
		{"memstorage", "", false},
		{"memstorage", "filestorage", false},
		{"filestorage", "storagetest", false},
		{"zeoserver", "", false},
		{"zeoserver", "internal/mirror/guard", false},
		{"zeoserver", "examples/wrap", false},
		{"zeoclient", "internal/server/hosts/cluster", false},
		{"backup", "config", false},
		{"storagetest", "internal/testkit/testutil", false},
		{"config", "filestorage", true},
		{"config", "internal/server/config", true},
		{"config", "internal/testkit/mirrorfixture", false},
		{"config", "cmd/zeoraid", false},
		{"cmd/zeoraid", "config", true},
		{"cmd/zeoraid", "internal/testkit/testutil", false},
		{"examples/wrap", "memstorage", true},
		{"internal/testkit/mirrorfixture", "memstorage", true},
		{"internal/unknown", "storage", false},
	}
	for _, tt := range tests {
		if got := mayImport(tt.from, tt.to); got != tt.want {
			t.Errorf("may %q import %q: %v, want %v", tt.from, tt.to, got, tt.want)
		}
	}
}
