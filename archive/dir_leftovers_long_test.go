//go:build long

package archive_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestStoppedArchiverLeavesNoIncompleteFile(t *testing.T) {
	t.Parallel()
	for range 10 {
		s, root := &site{T: t}, t.TempDir()
		ar, source := archivedInDir(t, archive.Dir(root))
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- ar.Run(ctx, source) }()
		await := func(pattern string) {
			testutil.Eventually(t, time.Minute, time.Millisecond, pattern, func() bool { return filesLike(t, root+pattern) != nil })
		}
		await("/base/*/verified-*")
		s.ok(os.MkdirAll(root+"/claims", 0o700))
		for i := range 500 { // the objections keep it writing
			s.ok(os.WriteFile(fmt.Sprintf("%s/claims/c%d.claim", root, i), nil, 0o600))
		}
		await("/claims/*.objection")
		stop()
		s.ok(<-done)
		if left := filesLike(t, root+"/.tmp/*"); left != nil {
			t.Fatalf("after Run has returned, the archive has %v", left)
		}
	}
}
