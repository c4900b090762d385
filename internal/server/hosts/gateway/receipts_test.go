package gateway_test

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
)

// noClaimPeriod configures two storages for a test without a failover.
func noClaimPeriod(cfg *gateway.Config) {
	cfg.Storages, cfg.ClaimPeriod = []string{"1", "2"}, time.Nanosecond
}

// lastFinish is a transaction T of a gateway's client that lacks only its finish in one storage.
type lastFinish struct {
	*site
	at *host
	c  *client
}

// commitUnheard has the leader commit T, and loses all that it sends to the gateway from then on.
func (f lastFinish) commitUnheard() {
	f.Helper()
	f.eachWire(func(w *wire) { w.repliesLost.Store(w.from == f.at) })
	before := f.stored("T")
	f.c.sendFinish()
	f.await("the leader has committed", func() bool { return f.stored("T") != before })
}

func (f lastFinish) reset() { f.cut(func(w *wire) bool { return w.from == f.at }) }

// awaitDrained waits until the leader has no transaction left. It then either requests a receipt, or
// dismisses the gateway.
func (f lastFinish) awaitDrained() {
	f.Helper()
	f.await("the leader has drained", func() bool { return f.hasLost(gatewayproto.MethodClients) || f.hasLost(`"leave":true`) })
}

func TestAFinishSurvivesAResetWhenAnotherClientOutlastsTheGracePeriod(t *testing.T) {
	t.Parallel()
	s := newSite(t, noClaimPeriod)
	f := lastFinish{s, s.hosts[1], s.client(s.hosts[1])}
	s.voted(s.clientOf(s.hosts[0], "2"), 1, "hung")
	s.voted(f.c, 1, "T")
	f.commitUnheard()
	grace, cancel := context.WithDeadline(t.Context(), time.Now())
	defer cancel()
	switched := s.startSwitchover(grace, s.hosts[2])
	f.awaitDrained()
	f.reset()
	_, err := f.c.finished()
	if <-switched; err != nil || s.stored("T") != "1" {
		t.Fatalf("the finish returned %v, and T is in the storages %q", err, s.stored("T"))
	}
}

// warnings counts the records of a logger from the level of warnings.
type warnings struct{ atomic.Int64 }

func (w *warnings) Write(record []byte) (int, error) {
	w.Add(1)
	return len(record), nil
}

func TestASwitchoverWaitsInVainOnlyForAGatewayThatHasVanished(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end  func(*site, *host)
		want int64
	}{
		"running":  {func(*site, *host) {}, 0},
		"stopped":  {func(s *site, h *host) { s.check(h.Shutdown(s.Context())) }, 0},
		"vanished": {(*site).isolate, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var logged warnings
			s := newSite(t, func(cfg *gateway.Config) {
				if noClaimPeriod(cfg); cfg.Client.Label == "one" {
					cfg.ZEO.Logger = slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelWarn}))
				}
			})
			s.commit(s.client(s.hosts[1]), 1, "T")
			c.end(s, s.hosts[1])
			s.isolate(s.hosts[2]) // it has finished nothing
			s.check(s.switchOver(t.Context(), s.hosts[0]))
			if got := logged.Load(); got != c.want {
				t.Errorf("the leader has logged %d warnings; want %d", got, c.want)
			}
		})
	}
}
