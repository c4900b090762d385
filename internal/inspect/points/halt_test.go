package points

import "testing"

// A restore keeps the other mirror's commits without a look if this one loses nothing shared.
func TestHaltCountsACommitAsSharedWhileItsPartsAreUnknown(t *testing.T) {
	t.Parallel()
	for name, pending := range map[string]func(b *Mirror) (afterCommit func()){
		"a possible part has voted": func(b *Mirror) func() { b.Voted(nil, nil); return func() {} },
		"a standby repeats a vote":  func(b *Mirror) func() { return func() { b.Hold() } },
	} {
		tracker := New(Point{"a": 5, "b": 5}, false)
		v := tracker.Mirror("a").Voted(nil, nil)
		afterCommit := pending(tracker.Mirror("b"))
		v.Finishing()
		v.End(6)
		afterCommit()
		if got := tracker.Mirror("a").Halt(false).Shared["b"]; got != 6 {
			t.Errorf("%s: the last shared transaction is %v", name, got)
		}
	}
}
