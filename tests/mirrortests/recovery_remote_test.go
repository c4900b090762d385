package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

// reconnectingServer works after a restart of its process. Like a ZEO client, it then fails each health check.
type reconnectingServer struct {
	raidstorage.Storage
	restarts *atomic.Int64
	atOpen   int64
}

func (reconnectingServer) Server() string   { return "server" }
func (reconnectingServer) Heard() time.Time { return time.Now() }

func (s reconnectingServer) Check(context.Context) error {
	if s.restarts.Load() != s.atOpen {
		return errors.New("a connection was lost")
	}
	return nil
}

func TestServerThatRestartedBeforeItsResyncStaysInSync(t *testing.T) {
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		var restarts atomic.Int64
		open := w.Opener(1)
		w.Config.AutoRecover = raidstorage.AutoRecoverOff
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return reconnectingServer{s, &restarts, restarts.Load()}, nil
		}
		m := w.Start()
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.Fill(m, 3)
		w.Crash(m)
		w.SetDown(false, "b2")
		m = w.Start() // which opens b2
		w.WantInSync("b1")

		restarts.Add(1)
		wantSame(t, "recover", m.Recover(t.Context(), "b2"), nil)
		letPass(time.Minute)
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}
