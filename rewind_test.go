package raidstorage

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

// Such a rewind would keep half of a concurrent commit, store a cut blob, or leave the other mirrors of its site behind.
func TestRewindCommitsNothingAfterAFailedStep(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"none", "read a blob", "catch up", "miss a commit", "another mirror's vote"} {
		withIdleStart(t, func(t *testing.T, s idleStart) {
			ctx, end := t.Context(), s.a.end()
			result := func(step string) error {
				if step == fault {
					return errors.New("failed to " + step)
				}
				return nil
			}
			txn, err := s.m.Begin(ctx, Meta{})
			if err != nil {
				t.Fatal(err)
			}
			rewind := &rewindTxn{mirrorTxn: txn.(*mirrorTxn)}
			defer rewind.close()
			blob, seen := io.Reader(strings.NewReader("contents")), end
			switch fault {
			case "read a blob":
				blob = io.MultiReader(blob, iotest.ErrReader(result(fault)))
			case "miss a commit":
				seen--
			}
			locked := func(context.Context) (TID, func(OID) TID, error) {
				return seen, func(OID) TID { return end }, result("catch up")
			}
			if err = rewind.Stage(ctx, 0, []byte("earlier"), blob); err == nil {
				_, err = rewind.Commit(ctx, Meta{}, locked, func(context.Context) error { return result("another mirror's vote") })
			}
			if hasCommitted := s.m.Status().LastTID != end; hasCommitted != (fault == "none") || hasCommitted != (err == nil) {
				t.Errorf("fault %q: the rewind returns %v, and has committed: %v", fault, err, hasCommitted)
			}
		})
	}
}

// A merge would bring back a part of what the rewind removes (rule E5).
func TestConflictSpansARewindThatIsNotVisibleYet(t *testing.T) {
	t.Parallel()
	withIdleStart(t, func(t *testing.T, s idleStart) {
		read, rewind := s.a.end(), s.a.end()+1
		s.m.pipeline.lastRewind.Store(uint64(rewind))
		if spans, err := (healthMonitor{s.m}).SpansRewind(t.Context(), &ConflictError{Read: read, Committed: rewind}); !spans || err != nil {
			t.Errorf("got %v, %v", spans, err)
		}
	})
}
