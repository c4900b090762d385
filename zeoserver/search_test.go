package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// There are more searches than a connection keeps open, so each is parked between its calls.
func TestInterleavedSearchesKeepTheirPositions(t *testing.T) {
	t.Parallel()
	const searches, txns = 20, 4
	c := serve(t, zeoserver.Config{}).connect(t)
	c.commitMany(txns, 1)
	none, empty := zeowire.None(), zeowire.Text("")
	var ids []zeowire.Value
	for range searches {
		ids = append(ids, c.must(zeowire.SearchStart, none, none, empty, empty))
	}
	found, ended := make([]int, searches), make([]bool, searches)
	for range txns + 1 {
		for i, id := range ids {
			if ended[i] {
				continue
			}
			batch, _ := c.must(zeowire.IteratorNext, id).Items()
			if ended[i] = len(batch) == 0; !ended[i] {
				matches, _ := batch[1].Items()
				found[i] += len(matches)
			}
		}
	}
	for i := range ids {
		if !ended[i] || found[i] != txns {
			t.Errorf("search %d: %d transactions, ended: %v", i, found[i], ended[i])
		}
	}
	c.fails(zeowire.ClassValueError, zeowire.SearchStart, none, none, empty, zeowire.Text(strings.Repeat("x", zeowire.MaxSearchText+1)))
}
