package statekinds_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

const root = "../../.."

// A note that is not listed would be lost when a server becomes a cluster.
func TestEveryNoteThatIsWrittenIsListed(t *testing.T) {
	t.Parallel()
	stored, err := damage.NewList(nil).Notes()
	if err != nil {
		t.Fatal(err)
	}
	written := writtenNotes(t)
	for name := range stored { // it writes them in a loop
		written[name] = "package damage"
	}
	listed := statekinds.Notes(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles, statekinds.OfStandalone, statekinds.OfDirectory)
	ofNoMirror := []string{"configuration", "removed"}
	for name, file := range written {
		if !slices.Contains(listed, name) && !slices.Contains(ofNoMirror, name) {
			t.Errorf("%s writes the note %s; add it to Kinds, under a constant name", file, name)
		}
	}
	const ofEarlierReleases = "generation"
	for _, name := range listed {
		if written[name] == "" && name != ofEarlierReleases {
			t.Errorf("nothing writes the note %s", name)
		}
	}
}

// writtenNotes returns a file of the product that writes each note. It skips the calls that pass on a variable "name".
func writtenNotes(t *testing.T) map[string]string {
	call := regexp.MustCompile(`\.[wW]riteNote\((?:ctx|context\.\w+\(ctx\)|[\w.]*ctx), ([^,]+),`)
	constant := regexp.MustCompile(`(?m)^(?:const |\t)(?:\w+, )?(\w+) += (?:"[^"]*", )?(?:"([a-z]+)"|statekinds\.(\w+))$`)
	arguments, values := make(map[[2]string]string), make(map[[2]string]string) // by directory and identifier
	err := filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() && path != root && (strings.HasPrefix(e.Name(), ".") || strings.Contains(e.Name(), "test")) {
			return filepath.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		if !strings.Contains(string(text), "ote") {
			return err
		}
		for _, m := range call.FindAllStringSubmatch(string(text), -1) {
			arguments[[2]string{filepath.Dir(path), m[1]}] = path
		}
		for _, m := range constant.FindAllStringSubmatch(string(text), -1) {
			values[[2]string{filepath.Dir(path), m[1]}] = m[2] + strings.ToLower(m[3])
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	written := make(map[string]string)
	for key, file := range arguments {
		if value := values[key]; value != "" {
			written[value] = file
		} else if key[1] != "name" {
			written[strings.Trim(key[1], `"`)] = file
		}
	}
	return written
}
