package present_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

func TestResyncPrefersBytesAndAdmitsAnUnknownTotal(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		transactions, transactionsToDo, bytes, bytesToDo int64
		percent                                          int
		text                                             string
	}{
		{9, 1, 1e6, 3e6, 25, "25% of 4.0 MB copied"},
		{9, 0, 1e6, 0, 100, "100% of 1.0 MB copied"},
		{1, 3, 1e6, 0, 25, "25% of 4 transactions, 1.0 MB copied"},
		{1, -1, 1e6, -1, -1, "1.0 MB copied"},
		{1, 0, 0, 0, -1, "1 transaction copied"},
	} {
		if percent, text := present.Resync(c.transactions, c.transactionsToDo, c.bytes, c.bytesToDo); percent != c.percent || text != c.text {
			t.Errorf("%+v: got %d, %q", c, percent, text)
		}
	}
}
