package migrate

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// If a power cut brought the record back, the server could start standalone beside its cluster, and without its marks.
func TestAdoptedRecordIsDurablyGoneBeforeTheOtherFiles(t *testing.T) {
	t.Parallel()
	m := standalone(t, raidstorage.Note{})
	steps := testutil.DirSteps(t, m.StateDir, func() { testutil.Must(t, adopt(t, m, new(failingStore))) })
	if !strings.Contains(steps, "membership.json.adopted, sync, ") {
		t.Errorf("the steps are %q", steps)
	}
}
