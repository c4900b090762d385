package raidstorage

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

// LoadBefore refuses large records, as a file does.
func (d *scriptedDisk) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	rev, err := d.Storage.LoadBefore(ctx, oid, before)
	if limit := loadhint.ReadingOf(ctx).MaxLoad; limit > 0 && len(rev.Data) > int(limit) {
		return Revision{}, &loadhint.LargeRecordError{Size: int64(len(rev.Data))}
	}
	return rev, err
}

func TestMemoryLimitOfALoadHidesNoIntactCopy(t *testing.T) {
	t.Parallel()
	limited := func(t *testing.T) context.Context {
		return loadhint.MaxLoad(t.Context(), int32(len(scriptPickle("x"))))
	}
	onScripts(t, "the first backend lacks the record", 2, []string{"1, 2", "1 1=large, 2"}, func(t *testing.T, m *scriptedMirror) {
		if rev, err := m.LoadBefore(limited(t), 1, MaxTID); scriptText(rev.Data) != "large" {
			t.Errorf("got %q, %v", scriptText(rev.Data), err)
		}
	})
	onScripts(t, "it has damaged the record", 2, []string{"1 1=x, 2", "1 1=large, 2"}, func(t *testing.T, m *scriptedMirror) {
		m.damage.AddTransaction(m.disks[0].Name(), scriptTID(1))
		m.damage.AddTransaction(m.disks[1].Name(), scriptTID(2))
		if rev, err := m.LoadBefore(limited(t), 1, MaxTID); scriptText(rev.Data) != "large" {
			t.Errorf("got %q, %v", scriptText(rev.Data), err)
		}
	})
	// The small record stands for a backend that ignores the limit.
	onScripts(t, "it refuses the record", 2, []string{"1 1=large, 2", "1 1=x, 2"}, func(t *testing.T, m *scriptedMirror) {
		if rev, err := m.LoadBefore(limited(t), 1, MaxTID); !errtype.Is[*loadhint.LargeRecordError](err) {
			t.Errorf("got %q, %v", scriptText(rev.Data), err)
		}
		m.wantInSync("b1 b2")
	})
}
