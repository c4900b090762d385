package examine

import (
	"maps"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestOnlyTheArchivedMirrorIsOmittedFromItsSiblings(t *testing.T) {
	t.Parallel()
	type ends = map[string]storage.TID
	if got := withoutOwn(ends{"main": 5, "files": 4}, 5); !maps.Equal(got, ends{"files": 4}) {
		t.Errorf("the siblings are %v", got)
	}
	if got := withoutOwn(ends{"main": 5, "files": 5}, 5); got["files"] != 5 {
		t.Errorf("with equal tids, the siblings are %v", got)
	}
}
