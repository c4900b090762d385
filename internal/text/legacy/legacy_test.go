package legacy_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
)

func TestPeersRecognizeOurMessages(t *testing.T) {
	t.Parallel()
	for text, recognizes := range map[string]func(string) bool{
		loadhint.ErrPacked.Error(): legacy.PackedWhileRead,
		past.PackedText:            legacy.PackedView,
	} {
		if !recognizes(text) || recognizes("the disk of /srv is full") {
			t.Errorf("peers cannot distinguish %q from other errors", text)
		}
	}
}
