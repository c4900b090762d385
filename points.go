package raidstorage

import (
	"github.com/zeoraid/raidstorage/internal/mirror/points"
)

var _ points.Tracked = healthMonitor{}

func (h healthMonitor) Track(m *points.Mirror) { h.m.pipeline.points.Store(m) }

func (h healthMonitor) Tracked() *points.Mirror { return h.m.pipeline.points.Load() }

// trackVote reports the vote of t once, if the server records consistent points (rule O12).
func (t *mirrorTxn) trackVote() {
	tracker := t.m.pipeline.points.Load()
	switch {
	case tracker == nil || t.tracked != nil:
	case t.onLocked != nil: // the parts of a rewind differ in their descriptions
		t.tracked = tracker.Voted(t.meta.User, nil)
	default:
		t.tracked = tracker.Voted(t.meta.User, t.meta.Description)
	}
}
