package running

import (
	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/health"
)

// Outline returns only Condition, Blocked, the record's Mirror and Epoch, and each backend's Name, State and Reason,
// which is cheap enough for a poll.
func Outline(m *raidstorage.Mirror) raidstorage.Status {
	return health.Of(m).(interface{ Outline() raidstorage.Status }).Outline()
}

// begun returns the number of transactions that have begun on m, including those that have failed.
func begun(m *raidstorage.Mirror) uint64 { return health.Of(m).(interface{ Begun() uint64 }).Begun() }
