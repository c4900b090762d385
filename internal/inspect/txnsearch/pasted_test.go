package txnsearch

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

func TestAFilterFindsWhatWasPastedFromTheList(t *testing.T) {
	t.Parallel()
	for _, text := range []string{"کتاب\u200cها", "会議\u3000資料", "ไทย\u200bไทย", "path\n\nnote", "caf\xe9"} {
		meta, shown := storage.Meta{User: []byte(text), Description: []byte("/Plone/" + text + "/edit")}, plaintext.Line(text)
		for _, f := range []Filter{{Grep: shown}, {User: shown}, {Grep: text, User: text}} {
			if !f.Matches(meta) {
				t.Errorf("%+q is not found by %+q and %+q", text, f.User, f.Grep)
			}
		}
		if (Filter{Grep: shown + " other"}).Matches(meta) {
			t.Errorf("%+q is found by another text", text)
		}
	}
}
