package unlinked_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/reports/unlinked"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestLinksCountsWrittenAndRemovedReferencesAgainstItsLimit(t *testing.T) {
	t.Parallel()
	s := memstorage.New("1")
	commit := func(targets ...byte) storage.TID {
		record := "cshop\nRoot\n.("
		for _, oid := range targets {
			record += "C\x08\x00\x00\x00\x00\x00\x00\x00" + string(oid) + "Q"
		}
		return storagetest.Commit(t, s, map[storage.OID]string{0: record + "t."})
	}
	for _, c := range []struct {
		tid   storage.TID
		links int
	}{{commit(1, 2, 3), 0}, {commit(), 3}} {
		if _, err := unlinked.Links(t.Context(), s, c.tid, 3); !errors.Is(err, unlinked.ErrTooLarge) {
			t.Errorf("with too low a limit: %v", err)
		}
		if links, err := unlinked.Links(t.Context(), s, c.tid, 4); err != nil || len(links) != c.links {
			t.Errorf("%v, %v; want %d links", links, err, c.links)
		}
	}
}
