//go:build interop

package zeoclient_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestBlobsAreSentToPythonBeforeTheVote(t *testing.T) {
	t.Parallel()
	r := startRunzeo(t, testutil.ShortDir(t), 1, "")
	testBlobsBeforeVotes(t, openClosing(t, r.options(t)))
	r.wantQuiet(t)
}
