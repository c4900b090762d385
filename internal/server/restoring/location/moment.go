package location

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// Moment is a point in a database's history that the operator has asked for.
type Moment struct {
	TID storage.TID
	// Named is set if the operator gave a tid, and not a time. A tid is taken from some copy of the
	// database, so a source that ends before it is out of date. After a time, it may have been idle.
	Named bool
	// Before is set if only the history before TID is needed.
	Before bool
}

// Last returns the last tid that m includes, which is 0 only for the zero Moment.
func (m Moment) Last() storage.TID {
	if m.Before && m.TID > 1 {
		return m.TID - 1
	}
	return m.TID
}

// ClockWarning returns a warning if m is a time, and the history that ends with last is dated in the future.
func (m Moment) ClockWarning(last storage.TID) string {
	if m.Named {
		return ""
	}
	return packtime.TimeWarning(m.TID, last, time.Now())
}

// CheckReach refuses a tid that is after the end of s, which was opened from l. For such a time it
// returns a warning, and for any time if transactions are dated in the future, or s has an [UnreadTail].
// An archive must have been opened at m, or at its end.
func (l Location) CheckReach(ctx context.Context, s storage.Storage, m Moment) (warning string, _ error) {
	warning, err := l.checkMoment(ctx, s, m)
	unread := UnreadTail(s)
	if warning != "" && unread != "" {
		warning += "; "
	}
	return warning + unread, err
}

// UnreadTail returns a warning if s is a file with ignored trailing bytes that are not a commit in progress.
// This is not an error, because a truncated copy is indistinguishable from a file left by a crash.
func UnreadTail(s storage.Storage) string {
	file, ok := s.(*filestorage.Storage)
	if !ok || file.Repaired() == nil || file.Repaired().Undecided {
		return ""
	}
	tail := file.Repaired()
	return fmt.Sprintf("the last %d bytes of %s are not read (at offset %d: %s); unless its server has crashed, the file is incomplete",
		tail.Bytes, file.Name(), tail.Offset, tail.Reason)
}

func (l Location) checkMoment(ctx context.Context, s storage.Storage, m Moment) (warning string, _ error) {
	last, err := s.LastTID(ctx)
	accepted := last // the latest moment that s reaches
	if m.Before {
		accepted++
	}
	if err != nil || m.TID <= accepted {
		return m.ClockWarning(last), err
	}
	if a, ok := s.(*Archived); ok && a.Target.At != 0 { // its timeline may continue
		end, err := a.Archive.Resolve(ctx, archive.Target{Run: a.Point.Run})
		if errors.Is(err, archive.ErrDamaged) {
			return "", nil
		}
		if err != nil {
			return "", err
		}
		if end.TID > last {
			return m.ClockWarning(end.TID), nil
		}
	}
	end, hint := "is empty", "use a source that is more recent"
	if last != 0 {
		end, hint = "ends at "+pointintime.Describe(last, time.Local), fmt.Sprintf("%s, or specify %v to accept the end of this one", hint, accepted)
	}
	if m.Named {
		return "", Refuse(hint, "%v does not reach transaction %s: it %s", l, pointintime.Describe(m.TID, time.Local), end)
	}
	return fmt.Sprintf("%v has nothing as recent as %s: it %s", l, pointintime.Format(m.TID, time.Local), end), nil
}
