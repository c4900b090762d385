//go:build interop

package zeoclient_test

import "testing"

func TestBlobsAreSentToPythonBeforeTheVote(t *testing.T) {
	t.Parallel()
	r := startRunzeo(t, shortDir(t), 1, "")
	testBlobsBeforeVotes(t, openClosing(t, r.options(t)))
	r.wantQuiet(t)
}
