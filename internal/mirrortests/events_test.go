package mirrortests

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"
)

// sticking is a log writer whose disk can hang.
type sticking struct {
	hangs atomic.Bool
	works chan struct{} // closed when the disk works again
}

func (s *sticking) Write(b []byte) (int, error) {
	if s.hangs.Load() {
		<-s.works
	}
	return len(b), nil
}

// The log may be on the very disk whose failure the watchers must learn about.
func TestALogThatHangsKeepsNoNewsFromWatchers(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		log := &sticking{works: make(chan struct{})}
		w.Config.Logger = slog.New(slog.NewTextHandler(log, nil))
		m := w.Start()
		defer close(log.works)
		idle(time.Minute) // until the startup has been logged
		events := m.Watch(t.Context())
		log.hangs.Store(true)
		m.TellRoom("b1", true, "its disk is full")
		idle(time.Minute)
		m.TellRoom("b2", true, "its disk is full")
		idle(time.Minute)
		if n := len(events); n != 2 {
			t.Errorf("watchers were told of %d disks, want 2", n)
		}
	})
}
