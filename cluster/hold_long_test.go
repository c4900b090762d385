//go:build long

package cluster_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Without rule O10: The disk of B2 is not mounted after a reboot. B2 is resynced into the empty mount
// point, on the disk of B1, and the mirror reports two replicas.
func TestHeldBackendIsFilledOnlyByRecover(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		slip   func(s *heldSite, file string)
		reason string
	}{
		"no disk": {func(s *heldSite, file string) {
			s.must(os.Remove(file), os.RemoveAll(s.b+"/blobs"))
			s.unmount(s.b)
		}, "is missing; mount it"},
		"no disk for the blobs": {func(s *heldSite, _ string) {
			s.must(os.RemoveAll(s.b + "/blobs"))
			s.unmount(s.b + "/blobs")
		}, "is missing; mount it"},
		"old files below the mount point": {func(s *heldSite, file string) {
			s.must(os.WriteFile(file, s.backup, 0o600))
			s.unmount(s.b)
		}, "is missing; mount it"},
		"unfinished restore": {func(s *heldSite, file string) {
			s.must(os.Rename(file, file+placement.PartialSuffix))
		}, "unfinished restore"},
		"restore to an earlier time": {func(s *heldSite, file string) {
			s.must(os.WriteFile(file, s.backup, 0o600), os.WriteFile(file+placement.MarkerSuffix, []byte(placement.Marker(int64(len(s.backup)))), 0o600))
		}, "-force b"},
	} {
		for _, way := range []string{"local", "on the leader", "on another host"} {
			t.Run(name+"/"+way, func(t *testing.T) {
				t.Parallel()
				s := &heldSite{t: t, way: way, a: t.TempDir(), b: t.TempDir()}
				file := s.b + "/Data.fs"
				s.run(func(m *raidstorage.Mirror) {
					_, err := mirrorfixture.Commit(m, 1, "earlier")
					s.must(err)
				})
				var err error
				s.backup, err = os.ReadFile(file)
				s.run(func(m *raidstorage.Mirror) {
					_, failed := mirrorfixture.Commit(m, 2, "later")
					s.must(err, failed)
				})
				c.slip(s, file)
				before, missing := os.ReadFile(file)
				_, noBlobs := os.Stat(s.b + "/blobs")
				s.run(func(m *raidstorage.Mirror) {
					testutil.Eventually(t, 30*time.Second, 5*time.Millisecond, "the reason, or a resync", func() bool {
						b := m.Status().Backends[1]
						return b.State == raidstorage.StateInSync || strings.Contains(b.Reason, c.reason)
					})
					m.Promote(t.Context(), "b") // waits for one more attempt, which overrides nothing
					after, stillMissing := os.ReadFile(file)
					if _, err := os.Stat(s.b + "/blobs"); string(after) != string(before) || (missing == nil) != (stillMissing == nil) || (noBlobs == nil) != (err == nil) {
						t.Fatalf("the backend was written: %+v", m.Status().Backends[1])
					}
					s.must(m.Recover(t.Context(), "b"))
					if status := m.Status(); status.Condition != raidstorage.Optimal || len(status.Warnings) > 0 {
						t.Errorf("after Recover: %v, %v", status.Condition, status.Warnings)
					}
				})
				s.must(os.Remove(file))
				s.run(s.awaitOptimal) // the hold has ended
			})
		}
	}
}
