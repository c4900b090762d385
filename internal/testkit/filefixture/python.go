//go:build interop

package filefixture

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Verdict is the result of filestorage/testdata/check.py for a file.
type Verdict struct {
	FSTest, FSRefs, Read string // complaints
	Records              int
}

// Judge checks the files with Python's tools.
func Judge(t testing.TB, paths []string) []Verdict {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), testutil.Python(t), Testdata("check.py"), "judge")
	cmd.Stdin = strings.NewReader(strings.Join(paths, "\n"))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, &stderr)
	}
	var all []Verdict
	if err := json.Unmarshal(out, &all); err != nil || len(all) != len(paths) {
		t.Fatalf("%d verdicts for %d files: %v", len(all), len(paths), err)
	}
	return all
}
