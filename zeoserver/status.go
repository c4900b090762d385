package zeoserver

import (
	"encoding/json"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Status is the state of one storage, as reported by the server_status and ruok
// requests.
type Status struct {
	Connections       int
	Loads             int64
	Stores            int64
	Commits           int64
	Prepared          int64 // votes that were answered without holding the commit lock
	Aborts            int64
	ActiveTxns        int64
	Conflicts         int64
	ConflictsResolved int64
	Waiting           int       // votes waiting for the commit lock
	LockedSince       time.Time // zero unless a client holds the commit lock or blocks others from acquiring it
	Start             time.Time // when the server started
	LastTID           storage.TID
	Timeout           bool // whether a transaction timeout is configured
	// LockHolder is the address and label of the client that holds the commit lock, if any.
	LockHolder string
	// Failed reports that the storage is a mirror that cannot commit.
	Failed    bool
	ReadAhead ReadAheadStatus
	Standby   StandbyStatus
	// CommitTime is the total time from vote to finish of the commits that were not forwarded. It
	// includes the wait for the commit lock.
	CommitTime time.Duration

	latencyLink `json:"-"` //lint:ignore U1000 package admin uses it through latency.Of
}

// latencyLink is embedded under this name to keep the field unexported.
type latencyLink = latency.Link

// StandbyStatus counts what a server has done for its clients while another host was the leader.
type StandbyStatus struct {
	LocalLoads       int64 // from the host's own backend, including objects that were read ahead
	ForwardedLoads   int64
	ForwardedCommits int64 // they are part of Status.Commits
}

func (st *servedStorage) standbyStatus() StandbyStatus {
	status := StandbyStatus{ForwardedCommits: st.stats.forwarded.Load()}
	if g, ok := st.gateway.(interface {
		Loads() (local, forwarded int64)
	}); ok {
		status.LocalLoads, status.ForwardedLoads = g.Loads()
	}
	return status
}

// ReadAheadStatus counts the objects that the server has sent before clients asked for them, and
// those of them that clients have reported as used.
type ReadAheadStatus struct {
	Sent, SentBytes int64
	Used, UsedBytes int64
}

// field is an entry of the status dict.
type field struct {
	name  string
	value any // int64, float64, string, bool or nil
}

// fields returns the entries with the names and order of ZEO's StorageStats.
func (st Status) fields() []field {
	var lock, alive any = nil, "stub"
	if !st.LockedSince.IsZero() {
		lock = epoch(st.LockedSince)
	}
	if st.Timeout {
		alive = true
	}
	return []field{
		{"connections", int64(st.Connections)},
		{"loads", st.Loads},
		{"stores", st.Stores},
		{"commits", st.Commits},
		{"aborts", st.Aborts},
		{"active_txns", st.ActiveTxns},
		{"lock_time", lock},
		{"conflicts", st.Conflicts},
		{"conflicts_resolved", st.ConflictsResolved},
		{"start", st.Start.Local().Format(time.ANSIC)},
		{"waiting", int64(st.Waiting)},
		{"timeout-thread-is-alive", alive},
		{"last-transaction", st.LastTID.String()},
	}
}

// epoch converts t to a Python timestamp.
func epoch(t time.Time) float64 { return float64(t.UnixNano()) / 1e9 }

// value returns the reply to server_status.
func (st Status) value() zeowire.Value {
	var pairs []zeowire.Pair
	for _, f := range st.fields() {
		var v zeowire.Value
		switch x := f.value.(type) {
		case int64:
			v = zeowire.Int(x)
		case float64:
			v = zeowire.Float(x)
		case string:
			v = zeowire.Text(x)
		case bool:
			v = zeowire.Bool(x)
		}
		pairs = append(pairs, zeowire.Entry(f.name, v))
	}
	return zeowire.Dict(pairs...)
}

// ruok returns the JSON reply to the ruok handshake.
func ruok(all map[string]Status) ([]byte, error) {
	out := make(map[string]map[string]any, len(all))
	add := func(name string, st Status) {
		m := make(map[string]any)
		for _, f := range st.fields() {
			m[f.name] = f.value
		}
		out[name] = m
	}
	for name, st := range all {
		add(name, st)
		if st.Failed {
			// The only fault that zeo-nagios recognizes is a storage without transactions, whose
			// name it prints. An extra entry keeps the figures of the real one true.
			add(name+": MIRROR FAILED, see zeoraid status", Status{Start: st.Start})
		}
	}
	return json.Marshal(out)
}
