//go:build long

package running_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestRemovingAMirrorDoesNotAbandonTheClusterState(t *testing.T) {
	t.Parallel()
	s := newEditedSite(t, true)
	s.start("main")
	s.start("main", "shop", "wiki")
	s.start("main", "shop")
	testutil.Shell(t, s.advice(s.text("shop", "new"), "run: "))
	dir := filepath.Join(s.dir, "shop-state")
	s.wantInAnyOrder(dir, "shop", "new")
	s.start("shop", "new")
	s.wantInAnyOrder(dir, "main", "shop", "wiki") // two of them have outdated notes
}
