//go:build long && unix

package staging

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestDeletedLastReplicaCanBeRestored(t *testing.T) {
	for _, c := range []struct{ exported, vote, early bool }{{}, {early: true}, {vote: true, early: true}, {exported: true}, {exported: true, vote: true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			a, b := newSite(t), newSite(t)
			first, last := a.add(1), a.add(1)
			want := contents(t, a.live())
			m, stop := mirrorOf(t, c.exported, a, b)
			testutil.Must(t, m.Disable(t.Context(), "b1", "test")) // or it could be refilled from the open file
			testutil.Must(t, os.Remove(a.Path))
			if c.vote {
				tryVote(t, m)
			}
			if c.early {
				testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the copy", func() bool { return len(location.SavedFiles(a.Path)) > 0 })
			}
			if stop(); len(location.SavedFiles(a.Path)) != 1 {
				t.Fatalf("saved: %v", location.SavedFiles(a.Path))
			}
			a.restore(a.saved(0), first)
			a.restore(a.saved(0), last)
			wantContents(t, a.live(), want)
		})
	}
}

func TestShutdownSurvivesTheRemovalOfAllDirectories(t *testing.T) {
	for _, c := range []struct{ exported, vote bool }{{}, {vote: true}, {exported: true}, {true, true}} {
		a, b := newSite(t), newSite(t)
		a.setRoot()
		want := contents(t, a.live())
		m, stop := mirrorOf(t, c.exported, a, b)
		testutil.Must(t, os.RemoveAll(filepath.Dir(a.Path)))
		testutil.Must(t, os.RemoveAll(filepath.Dir(b.Path)))
		if c.vote {
			tryVote(t, m)
		}
		stop()
		saved := append(location.SavedFiles(filepath.Dir(a.Path)+"-Data.fs"), location.SavedFiles(filepath.Dir(b.Path)+"-Data.fs")...)
		if len(saved) == 0 {
			t.Fatalf("%+v: the database is lost", c)
		}
		wantContents(t, location.Location{Kind: location.Saved, Target: saved[0]}, want)
	}
}
