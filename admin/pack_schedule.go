package admin

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
)

// PackSchedule describes the scheduled packs of a mirror.
type PackSchedule struct {
	Schedule    string           `json:"schedule"`
	Keep        storage.Duration `json:"keep_ns"` // the retention
	Window      storage.Duration `json:"window_ns"`
	State       string           `json:"state"`            // idle, waiting, running
	Reason      string           `json:"reason,omitempty"` // why it is waiting
	Next        time.Time        `json:"next,omitzero"`
	Started     time.Time        `json:"started,omitzero"`
	LastSuccess time.Time        `json:"last_success,omitzero"`
	Last        *PackRun         `json:"last,omitempty"`
}

// PackRun is the latest attempt for one scheduled time.
type PackRun struct {
	Result     string    `json:"result"` // ok, limited, failed, missed
	Reason     string    `json:"reason,omitempty"`
	Due        time.Time `json:"due"`
	Started    time.Time `json:"started,omitzero"`
	Ended      time.Time `json:"ended"`
	Through    TID       `json:"through"`
	FreedBytes int64     `json:"freed_bytes"` // per backend, including blobs
}

// addPackSchedule adds the mirror's schedule and retention to m, and the time left to a running pack that reports no progress.
func (s *Server) addPackSchedule(m *Mirror) {
	m.PackRetention = storage.Duration(s.entry(m.Name).scheduler.Retention())
	st := s.entry(m.Name).scheduler.Status()
	if st == nil {
		return
	}
	m.PackSchedule = &PackSchedule{
		Schedule: st.Schedule.Calendar.String(),
		Keep:     storage.Duration(st.Schedule.Retention), Window: storage.Duration(st.Schedule.Window),
		State: st.State, Reason: oneLine(st.Reason), Next: st.Next.UTC(), Started: st.Started, LastSuccess: st.LastSuccess,
	}
	if r := st.Last; r != nil {
		m.PackSchedule.Last = &PackRun{
			Result:     r.Result,
			Reason:     r.Reason,
			Due:        r.Due,
			Started:    r.Started,
			Ended:      r.Ended,
			Through:    TID(r.Through),
			FreedBytes: r.Freed,
		}
	}
	if m.Pack != nil && m.Pack.Done == 0 && m.Pack.Phase != string(raidstorage.PackWaiting) {
		m.Pack.Left = storage.Duration(max(0, st.Expected-s.cfg.Clock().Sub(m.Pack.Started)))
	}
}

func packScheduleMetrics() []metric[*autopack.Status] {
	def := func(name, help string, value func(*autopack.Status) (float64, bool)) metric[*autopack.Status] {
		return metric[*autopack.Status]{prometheus.NewDesc("zeoraid_scheduled_pack_"+name, help, []string{"mirror"}, nil), prometheus.GaugeValue, value}
	}
	return []metric[*autopack.Status]{
		def("failing", "1 while the mirror has the warning scheduled-pack.", func(s *autopack.Status) (float64, bool) {
			return boolValue(s.Failing), true
		}),
		def("last_success_timestamp_seconds", "Unix time at which the last successful run ended; absent if there was none.", func(s *autopack.Status) (float64, bool) {
			return unixSeconds(s.LastSuccess), !s.LastSuccess.IsZero()
		}),
		def("next_timestamp_seconds", "Unix time of the next attempt; absent while a scheduled pack is running.", func(s *autopack.Status) (float64, bool) {
			return unixSeconds(s.Next), !s.Next.IsZero()
		}),
	}
}
