package daemon

import (
	"context"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

func TestRefusedAdditionBlamesTheSectionOnlyForItsOwnFault(t *testing.T) {
	for cause, advice := range map[string]string{"main": "repeat the reload", "shop": "take the section out again"} {
		err := notJoined(&opening.StorageError{Name: cause, Err: context.DeadlineExceeded}, []string{"shop"})
		if !strings.Contains(err.Error(), advice) {
			t.Errorf("a fault of storage %s: %v; want the advice to %s", cause, err, advice)
		}
	}
}
