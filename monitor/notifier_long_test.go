//go:build long

package monitor_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// The alert is eventually delivered although retries are bounded, because the backend is still out
// of sync.
func TestAlertIsDeliveredAfterAMailServerOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mirror, _, _, l := watched(t)
		l.fails(errors.New("no mail server"))
		disable(t, mirror)
		time.Sleep(time.Hour)
		l.mu.Lock()
		l.told, l.err = nil, nil
		l.mu.Unlock()
		time.Sleep(72 * time.Hour)
		l.mu.Lock()
		defer l.mu.Unlock()
		if len(l.told) != 1 || !strings.HasSuffix(l.told[0], "member-disabled b degraded") {
			t.Errorf("got the alerts %v after the mail server recovered, want one for the disabled backend", l.told)
		}
	})
}
