package rules

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// TestEachShownOutputIsChecked looks for the tests that compare the manual with what the commands print.
func TestEachShownOutputIsChecked(t *testing.T) {
	t.Parallel()
	call := regexp.MustCompile(`(?:manual\.Find\([\w.]+, |\bshows[( ])"?([\w/-]+\.md)"?,? "([^"]+)"`)
	scripts, err := fs.Glob(os.DirFS(root), "packaging/orchestration/*.py")
	if err != nil {
		t.Fatal(err)
	}
	checked := make(map[string]map[manual.Block]bool)
	for _, name := range append(append(testFiles(t), scripts...), ".ci/packages") {
		for _, m := range call.FindAllStringSubmatch(read(t, name), -1) {
			block, err := manual.Lookup(m[1], m[2])
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if checked[m[1]] == nil {
				checked[m[1]] = make(map[manual.Block]bool)
			}
			checked[m[1]][block] = true
		}
	}
	for _, name := range pages(t) {
		blocks, err := manual.Blocks(read(t, name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		for _, b := range blocks {
			if b.Output != "" && !checked[strings.TrimPrefix(name, "docs/")][b] {
				t.Errorf("%s: no test checks the output of:\n%s", name, b.Text)
			}
		}
	}
}
