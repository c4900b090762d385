package running_test

import (
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
)

// Without them, the leader's next pack would delete what an absent database uses.
func TestStandbyKeepsItsReferrersUntilTheLeaderHasThem(t *testing.T) {
	c := newConversion(t, asMirror)
	c.must(adopt(t, c.host, c.etcd))
	referrers := filepath.Join(c.state, "referrers.json")
	c.must(os.Rename(referrers+".adopted", referrers))
	for _, answer := range []error{errors.New("there is no leader"), nil} {
		var offered string
		send := func(_, referrer string, _ json.RawMessage) error {
			offered = referrer
			return answer
		}
		mirrors, _ := c.host.Migrating()
		isDone := migrate.HandOverReferrers(t.Context(), mirrors, slog.New(slog.DiscardHandler), send)
		_, err := os.Stat(referrers)
		if isKept := err == nil; offered != "other" || isDone != (answer == nil) || isKept == isDone {
			t.Fatalf("with the answer %v: offered %q, done %t, kept %t", answer, offered, isDone, isKept)
		}
	}
}
