package daemon

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func TestRefusedAdditionBlamesTheSectionOnlyForItsOwnFault(t *testing.T) {
	for cause, advice := range map[string]string{"main": "repeat the reload", "shop": "take the section out again"} {
		err := notJoined(&running.StorageError{Name: cause, Err: context.DeadlineExceeded}, []string{"shop"})
		if !strings.Contains(err.Error(), advice) {
			t.Errorf("a fault of storage %s: %v; want the advice to %s", cause, err, advice)
		}
	}
}

// A standby announces an added database only after the leader, and on-event would report that as a fault.
func TestStandbyThatHasYetToAddADatabaseRaisesNoWarning(t *testing.T) {
	m := mirrorfixture.NewWorld(t, 2).Start()
	leader := cluster.Host{Name: "one", Config: "with shop", Backups: map[string]string{"shop": "offsite"}}
	for config, want := range map[string]bool{"without shop": false, "with shop": true} {
		warnOfOtherBackups(m, "shop", leader, map[string]cluster.Host{"two": {Name: "two", Config: config}})
		got := slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == warningBackupHosts })
		if got != want {
			t.Errorf("a standby %s that lacks its backup is warned of: %t, want %t", config, got, want)
		}
	}
}
