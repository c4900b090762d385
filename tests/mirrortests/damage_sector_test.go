package mirrortests

import (
	"context"
	"errors"
	"iter"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// rebuildPast loses the second disk, zeroes a range of the first, and rebuilds the second.
func (b *bank) rebuildPast(start, end int) error {
	b.disable("b2")
	b.must(errors.Join(os.Remove(b.file(1)), os.RemoveAll(b.file(1)+".index")))
	b.corruptFile(0, "FS30", start, string(make([]byte, end-start)))
	return b.m.Recover(b.t.Context(), "b2")
}

func TestResyncSkipsNothingThatTheBackupLacks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBank(newDisks(t, 2))
		b.backup = true
		archived, err := os.ReadFile(b.file(0))
		b.must(err)
		for oid := range raidstorage.OID(4) {
			storagetest.Commit(t, b.m, map[raidstorage.OID]string{10 + oid: storagetest.Pickled("not archived")})
		}
		start := strings.Index(string(archived), "auditor") - 23 // the last archived transaction, and a part of the next tid
		if b.rebuildPast(start, len(archived)+3) == nil {
			mirrorfixture.WantData(t, b.storage("b2"), 10, storagetest.Pickled("not archived"))
		}
	})
}

func TestResyncSkipsNothingThatOnlyTheSecondBackupHas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBank(newDisks(t, 2))
		b.backup = true
		b.partial = func(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
			return b.intact.Iterate(ctx, max(from, b.tids[2]), through)
		}
		b.flip(logField{name: "length", anchor: "teller", offset: -8})
		b.must(b.replace(1))
		b.wantRight("b2")
	})
}
