//go:build long

package mirrortests

import (
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

func TestBlobsThatArriveLateAreCopied(t *testing.T) {
	t.Parallel()
	for _, second := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
		withLateBlobs(t, 3, []raidstorage.Role{raidstorage.RoleFull, second}, func(t *testing.T, l *lateBlobs) {
			l.arrive(0)
			idle(time.Minute)
			wantBlob(t, l.storage("b2"), l.oids[0], l.tids[0])
			l.wantMissing("2 blob files are")

			l.restart()
			l.wantMissing("2 blob files are")
			idle(time.Minute)
			l.arrive(1)
			l.arrive(2)
			l.restart()
			idle(map[raidstorage.Role]time.Duration{raidstorage.RoleFull: 5 * time.Second, raidstorage.RoleAsync: time.Minute}[second])
			wantBlob(t, l.storage("b2"), l.oids[1], l.tids[1])
			wantBlob(t, l.storage("b2"), l.oids[2], l.tids[2])
			l.wantMissing("")
		})
	}
}

// The record lists only the first 100 lost blobs.
func TestUnlistedBlobsThatArriveLateAreCopied(t *testing.T) {
	t.Parallel()
	withLateBlobs(t, 103, twoFull(), func(t *testing.T, l *lateBlobs) {
		l.arrive(101)
		idle(time.Minute)
		wantBlob(t, l.storage("b2"), l.oids[101], l.tids[101])
		l.wantMissing("102 blob files are")
	})
}

func TestACopyOfAStalledBlobIsCompletedButNotDamaged(t *testing.T) {
	t.Parallel()
	withLateBlobs(t, 1, twoFull(), func(t *testing.T, l *lateBlobs) {
		write := func(contents string) {
			if err := os.WriteFile(l.files[0], []byte(contents), 0o600); err != nil {
				t.Fatal(err)
			}
			idle(2 * time.Minute)
		}
		whole := "blob " + l.oids[0].String()
		write("")
		write(whole[:3])
		for _, contents := range []string{whole, whole[:4], "damaged " + whole} {
			write(contents)
			wantBlob(t, l.storage("b2"), l.oids[0], l.tids[0])
		}
	})
}
