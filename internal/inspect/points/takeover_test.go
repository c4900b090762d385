package points

import (
	"maps"
	"testing"
)

// The previous leader may have committed only the first part of a transaction.
func TestStartAfterATakeoverIsNoPoint(t *testing.T) {
	t.Parallel()
	b := New(Point{"a": 6, "b": 5}, true).Mirror("b")
	release := b.Hold()
	v := b.Voted(nil, nil)
	release()
	v.Finishing()
	v.End(7)
	b.Voted(nil, nil) // a new vote shows that no standby repeats another
	if during, after := b.Last(Point{"b": 5}), b.Last(nil); during != nil || !maps.Equal(after, Point{"a": 6, "b": 7}) {
		t.Errorf("the point is %v during the transaction, and %v after it", during, after)
	}
}

func TestRepeatedVoteMayBelongToAnEarlierOneInALaterMirror(t *testing.T) {
	t.Parallel()
	tracker := New(Point{"a": 5, "b": 5}, true)
	a := tracker.Mirror("a")
	release := a.Hold()
	y := tracker.Mirror("b").Voted(nil, nil)
	x := a.Voted(nil, nil)
	release()
	x.Finishing()
	x.End(6)
	y.Finishing()
	y.End(7)
	if during := a.Last(Point{"b": 5}); during["a"] == 6 {
		t.Errorf("the point %v splits the transaction", during)
	}
}
