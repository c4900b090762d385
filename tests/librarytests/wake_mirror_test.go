package librarytests

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/storagetest"
)

func TestFeedOfAMirrorWakesAtTheCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { checkWaking(t, storagetest.NewMirror(t, "a", "b")) })
}
