//go:build long

package gateway_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/gateway"
)

// The leader's link stays open until the gateway gives it up, which takes longer than a vote outlives a closed link.
func TestAFinishSurvivesDroppedPacketsAtASwitchover(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { noClaimPeriod(cfg); cfg.Silence = 2400 * time.Millisecond })
	f := lastFinish{s, s.hosts[1], s.client(s.hosts[1])}
	s.voted(f.c, 1, "T")
	f.commitUnheard()
	s.check(s.switchOver(t.Context(), s.hosts[2]))
	_, err := f.c.finished()
	s.check(err)
}
