package usage_test

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/usage"
)

func TestScanOfAMappedFile(t *testing.T) {
	written, _ := randomFile(t, 1)
	s := must(filestorage.Open(t.Context(), written.Name(), filestorage.Options{ReadOnly: true}))
	defer s.Close()
	ctx, opts := loadhint.Mapped(t.Context()), usage.Options{Days: 3, Clock: today}
	if diff := cmp.Diff(scan(t, s, opts), must(usage.Scan(ctx, s, opts))); diff != "" {
		t.Errorf("the report differs (-copied +mapped):\n%s", diff)
	}

	opts.Days, opts.Progress = 0, func(p usage.Progress) {
		if p.Phase == usage.PhaseObjects { // the current records have not been parsed yet
			if err := os.Truncate(written.Name(), 0); err != nil {
				t.Error(err)
			}
		}
	}
	if _, err := usage.Scan(ctx, s, opts); err == nil || !strings.Contains(err.Error(), "truncated during the scan") {
		t.Errorf("Scan of a truncated file returned %v", err)
	}
}
