package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/text/release"
	"github.com/zeoraid/raidstorage/storage"
)

// A cluster host has one permanent Server without mirrors. For each term in which the host leads,
// it creates a second Server with that term's mirrors, to which the first delegates (see Lead). On
// a standby, requests are forwarded to the leader (forward.go).

// ClusterMember is the cluster host on which a [Server] runs. [*cluster.Runner] implements it.
// An optional method, FailoverObstacle() string, adds a cause to those of [Cluster.NoFailover]. It
// must not block.
type ClusterMember interface {
	// Status returns the host's view of the cluster.
	Status() cluster.Status
	// HandOver transfers leadership to the host named next, or to the best candidate if next is empty.
	HandOver(ctx context.Context, next string) error
	// Force makes this host take over once, even if commits that only other hosts hold may be lost.
	Force()
}

// Cluster is the status of a cluster as seen by the responding host.
type Cluster struct {
	Host   string    `json:"host"`             // the responding host
	Role   string    `json:"role"`             // its role: leads, taking over, stands by, no leader
	Reason string    `json:"reason,omitempty"` // why there is no leader, or why the leader's status is unavailable
	Since  time.Time `json:"since"`            // when the host entered its role
	Leader string    `json:"leader,omitempty"` // the name of the leader
	Term   uint64    `json:"term,omitempty"`
	Led    time.Time `json:"led,omitzero"` // when the leader was elected
	// PreviousFailure is, during a takeover, the reason why the previous attempt failed.
	PreviousFailure string `json:"previous_failure,omitempty"`
	// OwnFailure is, while there is no leader, why the responding host's last attempt to lead has failed.
	OwnFailure string `json:"own_failure,omitempty"`
	// Startup lists, during a takeover, the long steps that are running.
	Startup []StartupTask `json:"startup,omitempty"`
	// LeaseLeft is the time left on the lease if the responding host is the leader. No other host can
	// take over during that time.
	LeaseLeft storage.Duration `json:"lease_left_ns"`
	// TakeOvers counts how often the responding host has become the leader since it started. TookOver is
	// the duration of its last takeover.
	TakeOvers int              `json:"take_overs"`
	TookOver  storage.Duration `json:"took_over_ns"`
	// EtcdErrors counts failed etcd requests. Error is the current error, if any.
	EtcdErrors int    `json:"etcd_errors"`
	Error      string `json:"error,omitempty"`
	// EtcdWarning describes a problem that must be fixed before etcd fails. Only the leader sets it.
	EtcdWarning string        `json:"etcd_warning,omitempty"`
	Hosts       []ClusterHost `json:"hosts"` // sorted by name
	// NoFailover is why commits would not resume by themselves if the leader's machine were lost now, or
	// another host that the configuration cannot do without. It is empty if they would. Only the leader sets it.
	// NoFailoverByConfig reports that the cause is not a fault but a choice, such as a single host or a raised quorum.
	NoFailover         string `json:"no_failover,omitempty"`
	NoFailoverByConfig bool   `json:"no_failover_by_config,omitempty"`
	// EtcdObstacle is the problem in EtcdWarning that rules out a failover, and EtcdBrief is that warning
	// without this conclusion. Both are empty if there is no such problem.
	EtcdObstacle string `json:"etcd_obstacle,omitempty"`
	EtcdBrief    string `json:"etcd_brief,omitempty"`
}

// ClusterHost is the status of one host of a cluster.
type ClusterHost struct {
	Name  string `json:"name"`
	State string `json:"state"` // leads, taking over, stands by, other configuration, never leads, not there
	// Version is that of the host's running server, or empty if it is unknown.
	Version string `json:"version,omitempty"`
	// ZEO and Admin are the addresses at which other machines reach the host, or empty if they cannot.
	ZEO     string    `json:"zeo,omitempty"`
	Admin   string    `json:"admin,omitempty"`
	Since   time.Time `json:"since,omitzero"`    // when the host started
	Reaches []string  `json:"reaches,omitempty"` // the backends that it can use, as MIRROR/BACKEND
	// Priority, Fallback and Fault rank the host in elections; see [cluster.Host].
	Priority int    `json:"priority,omitempty"`
	Fallback bool   `json:"fallback,omitempty"`
	Fault    string `json:"fault,omitempty"`
}

// Values of ClusterHost.State other than those of cluster.Role.
const (
	otherConfiguration = "other configuration"
	neverLeads         = "never leads"
	offline            = "not there"
)

// DisplayState returns the standard term for the host's state, for pages and tables.
func (h ClusterHost) DisplayState() string {
	switch h.State {
	case string(cluster.Leads):
		return "leader"
	case string(cluster.StandsBy):
		return "standby"
	case offline:
		return "unreachable"
	}
	return h.State
}

// Lead delegates the requests of s to other, until Lead is called with nil. A host calls it when it
// becomes the leader, with a Server that has the mirrors of the new term.
func (s *Server) Lead(other *Server) {
	if other != nil {
		other.growth, other.delegate = s.growth, true
		other.startRecording()
	}
	s.termServer.Store(other)
}

// clusterStatus returns the status of the cluster, or nil if there is none.
func (s *Server) clusterStatus() *Cluster {
	if s.cfg.Cluster == nil {
		return nil
	}
	st := s.cfg.Cluster.Status()
	v := &Cluster{
		Host: s.cfg.Host, Role: string(st.Role), Reason: oneLine(st.Reason), OwnFailure: oneLine(st.OwnFailure), Since: st.Since,
		Leader: st.Leader.Name, Term: st.Leader.Term, Led: st.Leader.Led, LeaseLeft: storage.Duration(st.LeaseLeft),
		TakeOvers: st.TakeOvers, TookOver: storage.Duration(st.TookOver), EtcdErrors: st.ElectionErrors,
		Error: oneLine(st.Err), Hosts: []ClusterHost{},
	}
	if st.Role == cluster.TakingOver {
		v.PreviousFailure, v.Startup = v.Reason, s.startupTasks()
	}
	etcd := s.etcdWarning()
	v.EtcdWarning, v.EtcdObstacle, v.EtcdBrief = oneLine(etcd.Text), oneLine(etcd.Obstacle), oneLine(etcd.Brief)
	seen := make(map[string]bool)
	for _, h := range st.Hosts {
		seen[h.Name] = true
		state := string(cluster.StandsBy)
		switch {
		case h.Name == st.Leader.Name && h.Name == s.cfg.Host:
			state = string(st.Role)
		case h.Name == st.Leader.Name:
			state = string(cluster.Leads)
		case h.NeverLeads:
			state = neverLeads
		case st.Leader.Config != "" && !h.SameConfig(st.Leader.Host):
			state = otherConfiguration
		}
		if h.IsTooOld() {
			h.Fault = (&release.TooOldError{Host: "host " + h.Name}).Error()
		}
		v.Hosts = append(v.Hosts, ClusterHost{Name: h.Name, State: state, ZEO: h.ZEO, Admin: h.Admin, Since: h.Since, Reaches: h.Reaches,
			Version: oneLine(cmp.Or(h.Version, h.Release)), Priority: h.Priority,
			Fallback: h.Fallback && !readiness.RefusesCommits(h.Checks), Fault: oneLine(h.Fault)})
	}
	names := s.cfg.Hosts
	if c, ok := s.cfg.Cluster.(interface{ HostNames() []string }); ok { // a reload can change them
		names = c.HostNames()
	}
	for _, name := range names {
		switch {
		case seen[name]:
		case name == s.cfg.Host && st.Role == cluster.Leads: // its heartbeat is late
			v.Hosts = append(v.Hosts, ClusterHost{Name: name, State: string(st.Role)})
		default:
			v.Hosts = append(v.Hosts, ClusterHost{Name: name, State: offline})
		}
	}
	slices.SortFunc(v.Hosts, func(a, b ClusterHost) int { return strings.Compare(a.Name, b.Name) })
	if st.Role == cluster.Leads {
		reason, byConfig := s.noFailover(st, v)
		v.NoFailover, v.NoFailoverByConfig = oneLine(reason), byConfig
	}
	return v
}

// etcdWarning returns a problem that must be fixed before etcd fails, if there is one.
func (s *Server) etcdWarning() diagnosis.Report {
	if w, ok := s.cfg.Cluster.(interface{ Warning() diagnosis.Report }); ok { // implemented by *cluster.Runner
		return w.Warning()
	}
	return diagnosis.Report{}
}

// notReadyReason explains why this cluster host is not serving. It returns "" on the leader and on
// a standalone server.
func (s *Server) notReadyReason() string {
	if s.cfg.Cluster == nil {
		return ""
	}
	switch st := s.cfg.Cluster.Status(); st.Role {
	case cluster.Leads:
		return ""
	case cluster.StandsBy:
		return "this host is a standby; the leader is " + oneLine(st.Leader.Name)
	case cluster.TakingOver:
		if st.Reason != "" {
			return "this host is taking over; previous attempt: " + oneLine(st.Reason)
		}
		return "this host is taking over"
	default:
		return "no leader: " + oneLine(st.Reason)
	}
}
