package siblings_test

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/storage"
)

// damagedNotes is a membership store whose notes fail their checksums.
type damagedNotes struct{ raidstorage.MemoryRegister }

func (*damagedNotes) ReadNote(context.Context, string) (json.RawMessage, error) {
	return nil, &storage.CorruptError{Reason: "the note is damaged"}
}

func TestADamagedListOfReferrersDoesNotPreventARestore(t *testing.T) {
	simulateWith(t, func(db *database) { db.Config.Membership = new(damagedNotes) }, func(s *site, a, _ *database) {
		s.must(siblings.AddRestored(s.Context(), "a", a.Mirror, map[string]uint64{"lost": 1}))
		a.put(objects{1: near()})
		s.must(a.pack())
		a.want(1)
	})
}
