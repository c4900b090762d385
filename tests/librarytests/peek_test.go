package librarytests

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

type peekFunc = func(*storage.Tx, storage.OID) ([]byte, error)

// reader is an attachment that only reads.
type reader struct{ Peek peekFunc }

func (reader) Flush() error { return nil }

func newReader(_ *storage.Tx, _ *struct{}, peek peekFunc) reader { return reader{peek} }

func TestPeekSharesCachedRecordsButNeverWithGet(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := mirrorOf(t, fileBackend(dir, "a"), fileBackend(dir, "b"))
	for _, letter := range []string{"a", "b"} {
		want := strings.Repeat(letter, 5000)
		storagetest.Commit(t, m, objects{1: want})
		testutil.Must(t, storage.View(t.Context(), m, func(tx *storage.Tx) error {
			api := must(opening.Private[*storage.Tx]().Attached(tx, false, newReader))(t)
			must(api.Peek(tx, 1))(t) // fills the cache
			first := must(api.Peek(tx, 1))(t)
			clear(must(tx.Get(1))(t))
			second := must(api.Peek(tx, 1))(t)
			if string(second) != want || &first[0] != &second[0] {
				t.Errorf("Peek returned %.5q at %p, and then %.5q at %p", first, first, second, second)
			}
			return nil
		}))
	}
}
