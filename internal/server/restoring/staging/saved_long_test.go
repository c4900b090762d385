//go:build long

package staging

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// Without rule O8: an operator forces the wrong backend, and no command brings back the commits that
// the other one has set aside.
func TestEverySavedHistoryCanBeRestored(t *testing.T) {
	s, other := newSite(t), newSite(t)
	first, second := s.add(1), s.add(1)
	ends := []storage.TID{s.undo(s.store(second))}
	want := []string{s.truncate(second)}
	ends = append(ends, s.add(2))
	want = append(want, s.truncate(first))
	ends = append(ends, s.add(1))
	want = append(want, contents(t, s.live()))
	wantContents(t, s.saved(0), want[0])
	s.restore(other.live(), other.add(1)) // the first history now lies in three saved files
	for n := range want {
		s.restore(s.saved(n), ends[n])
		wantContents(t, s.live(), want[n])
	}
	testutil.Must(t, os.Remove(s.saved(0).Target))
	s.truncate(first)
	if files := location.SavedFiles(s.Path); len(files) != 6 || files[5] != s.saved(6).Target {
		t.Errorf("saved files: %v", files)
	}
}

func TestIncompleteHistoryIsRefused(t *testing.T) {
	for _, cause := range []string{"", "was packed beyond", "refers to object", "an older version", "has changed", "neither"} {
		t.Run(cause, func(t *testing.T) {
			ctx, s := t.Context(), newSite(t)
			s.add(1)
			linked, fork := s.setRoot(101), s.setRoot()
			end := s.undo(fork)
			s.truncate(fork)
			switch last := s.setRoot(0); cause {
			case "":
				testutil.Must(t, s.db.Pack(ctx, storage.PackOptions{Through: fork}))
				s.restore(s.saved(0), end)
				return
			case "was packed beyond":
				testutil.Must(t, s.db.Pack(ctx, storage.PackOptions{Through: last}))
				testutil.Must(t, os.Remove(s.Path+".old"))
			case "refers to object":
				testutil.Must(t, s.db.Pack(ctx, storage.PackOptions{Through: fork, GC: true}))
			case "an older version":
				testutil.Must(t, os.Remove(s.Path+".tr0.note"))
			case "has changed":
				testutil.Must(t, os.Truncate(s.Path+".tr0", 20))
			case "neither":
				s.truncate(linked)
				testutil.Must(t, os.Remove(s.Path+".tr1"))
			}
			_, err := s.Stage(ctx, job(s.saved(0), end))
			wantError(t, err, cause)
		})
	}
}
