//go:build interop

package show

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestHistoriesAgreeWithHistoricalConnections(t *testing.T) {
	count, first := seeded.Histories(t, "RAIDSTORAGE_SHOW_HISTORIES", 2)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { checkHistories(t, seed) })
	}
}

func checkHistories(t *testing.T, seed uint64) {
	ctx, file := t.Context(), testutil.MemoryDir(t)+"/Data.fs"
	python := exec.CommandContext(ctx, testutil.Python(t), "-B", "testdata/editors.py", file, fmt.Sprint(seed))
	python.Stderr = t.Output()
	printed, err := python.Output()
	var histories map[string][]string
	testutil.Must(t, cmp.Or(err, json.Unmarshal(printed, &histories)))
	s, err := filestorage.Open(ctx, file, filestorage.Options{ReadOnly: true})
	testutil.Must(t, err)
	defer s.Close()
	last, err := s.LastTID(ctx)
	testutil.Must(t, err)
	changes := 0
	for text, want := range histories {
		var out strings.Builder
		p := Printer{Source: s, Out: &out, Progress: func(_, _ int64) {}, Warn: func(string) {}}
		path, _ := ParsePath(text)
		if err := p.History(ctx, last, path); len(want) > 0 || !errors.Is(err, errMissing) {
			testutil.Must(t, err)
		}
		var got []string
		for line := range strings.Lines(out.String()) {
			var c struct {
				User              string
				Old, New, Changes json.RawMessage
				Created, Deleted  bool
			}
			testutil.Must(t, json.Unmarshal([]byte(line), &c))
			had, has := c.Old != nil || c.Changes != nil && !c.Created, c.New != nil || c.Changes != nil && !c.Deleted
			got = append(got, fmt.Sprintf("%s %t %t", c.User, had, has))
		}
		if changes += len(want); !slices.Equal(got, want) {
			t.Errorf("%s:\n got %q\nwant %q", text, got, want)
		}
	}
	if t.Logf("%d changes of %d paths", changes, len(histories)); changes < 100 {
		t.Error("the editors have changed too little")
	}
}
