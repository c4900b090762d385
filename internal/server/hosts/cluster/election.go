package cluster

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Host is the description that a host announces to the others.
type Host struct {
	Name string `json:"name"`
	// Release is the number of the host's release, so that a later one can recognize it. It may be empty.
	Release string `json:"release,omitempty"`
	// Version is the host's exact version, for display. It is empty up to release 0.10.0.
	Version string `json:"version,omitempty"`
	// ZEO and Admin are the host's advertised addresses for ZEO clients and for the admin API.
	ZEO   string `json:"zeo,omitempty"`
	Admin string `json:"admin,omitempty"`
	// Config is a digest of the configuration. SortedConfig is an optional one that ignores the order
	// of the mirrors. Hosts that share neither disagree about the definition of a mirror.
	Config       string `json:"config,omitempty"`
	SortedConfig string `json:"sorted_config,omitempty"`
	// Agreed is the configuration that the host follows, or nil. Outdated names the settings in which
	// the host's own configuration differs from it.
	Agreed   *Agreed `json:"agreed,omitempty"`
	Outdated string  `json:"outdated,omitempty"`
	// Provides describes the address and the backends with which the host was started.
	Provides []string `json:"provides,omitempty"`
	// Backups holds a digest of the backup settings of each mirror that has any. A host whose
	// digests differ from the leader's can still take over.
	Backups map[string]string `json:"backups,omitempty"`
	// PackSchedules describes the scheduled packs of each mirror that has any. As with Backups, a
	// difference does not prevent a takeover.
	PackSchedules map[string]string `json:"pack_schedules,omitempty"`
	// Lends lists the local backends that the host exports, as MIRROR/BACKEND. Reaches lists all
	// backends that it can currently use, local and remote.
	Lends   []string  `json:"lends,omitempty"`
	Reaches []string  `json:"reaches,omitempty"`
	Since   time.Time `json:"since"` // when the host started
	// Unreachable names the hosts whose cluster ports this host cannot connect to. Latency holds the
	// approximate round-trip times to those that are far away.
	Unreachable []string                 `json:"unreachable,omitempty"`
	Latency     map[string]time.Duration `json:"latency_ns,omitempty"`
	// PortInUse reports that another program has the host's ZEO address, so that a takeover would fail.
	PortInUse bool `json:"port_in_use,omitempty"`
	// Run is a random id of the host's process. It differs on a copy of the host's machine.
	Run string `json:"run,omitempty"`
	// Epochs holds, for a leader, the epoch of each mirror's membership record. Other hosts
	// remember them to detect an election service that was restored from a backup.
	Epochs map[string]uint64 `json:"epochs,omitempty"`
	// Idle is set by a leader that releases the leader lock without having served clients. It
	// counts the consecutive terms that ended this way, including the leader's own.
	Idle uint64 `json:"idle,omitempty"`
	// Failure is set by the Runner in the leader's record only. It explains why the latest attempt
	// to lead failed, and is passed on from term to term until a leader serves clients.
	Failure string `json:"failure,omitempty"`
	// Planned is set by a leader that releases the leader lock for a requested switchover or a shutdown.
	Planned bool `json:"planned,omitempty"`
	// Leftover describes what remains of a recovery on the host and needs an operator, or is empty.
	Leftover string `json:"leftover,omitempty"`
	// Checks is the encoded result of the host's checks of its surroundings, or empty. Elections only take
	// from it whether the host is read-only.
	Checks string `json:"checks,omitempty"`
	// Gateway is always set, because standbys of the last release serve clients only through a leader that announces it.
	Gateway bool `json:"gateway,omitempty"`

	// Priority orders hosts in an election: the highest wins. 0 counts as 1.
	Priority int `json:"priority,omitempty"`
	// Fallback marks a host that leads only while no regular host can.
	Fallback bool `json:"fallback,omitempty"`
	// NeverLeads keeps the host out of elections, unless an operator forces it to lead.
	NeverLeads bool `json:"never_leads,omitempty"`
	// Fault explains why the host cannot serve clients properly, for example a full disk. Such a
	// host leads only while no other host can. The text must not change while the fault lasts.
	Fault string `json:"fault,omitempty"`
	// DiskHung reports that the fault is a disk that does not respond. LeadHung, which the Runner sets,
	// reports that it is an attempt to lead that has not returned.
	DiskHung bool `json:"disk_hung,omitempty"`
	LeadHung bool `json:"lead_hung,omitempty"`
}

// Leader describes the leader of a term. The zero value means that there is no leader.
type Leader struct {
	Host
	Term uint64    `json:"term"`
	Led  time.Time `json:"led"` // when the term began
	// Next is the designated successor in a switchover, or empty.
	Next string `json:"next,omitempty"`
}

// lastServedTerm returns the last term in which clients may have been served.
func (l Leader) lastServedTerm() uint64 { return l.Term - min(l.Idle, l.Term) }

// AnyTerm makes [Election.Take] acquire the lock regardless of the last term.
const AnyTerm = ^uint64(0)

// Election is a leader lock, provided by an election service. It must be linearizable, and changes must
// be durable when a method returns. All methods honor their context and are safe for concurrent
// use.
type Election interface {
	// Leader returns the current leader, or the zero value if there is none.
	Leader(ctx context.Context) (Leader, error)

	// Last returns the leader of the latest term, whether or not it still holds the lock. The
	// result remains available for as long as the election service keeps its data.
	Last(ctx context.Context) (Leader, error)

	// Wait blocks until there is no leader. It may return early.
	Wait(ctx context.Context) error

	// Take acquires the lock for host and starts a term with a higher number than all earlier
	// terms. It returns a [*TakenError] if there is a leader, or if after is neither the last term
	// nor [AnyTerm]. After any other error the lock may have been acquired; it is then released
	// when the lease expires.
	Take(ctx context.Context, host Host, after uint64) (Term, error)

	// Free releases the lock if the process described by died holds it. [Host.Since] distinguishes
	// the runs of a host. Call it only if that process is known to have exited, so that the other
	// hosts need not wait for its lease to expire.
	Free(ctx context.Context, died Host) error

	// Attend sends a heartbeat that announces host to the others for a few seconds. Call it every
	// second.
	Attend(ctx context.Context, host Host) error

	// Hosts returns the hosts that are sending heartbeats, sorted by name.
	Hosts(ctx context.Context) ([]Host, error)
}

// Term is one leader's hold on the leader lock. A [*storage.DeposedError] from any method means
// that the term has ended permanently, because another host has started a later one.
type Term interface {
	// Number returns the number of the term. Later terms have higher numbers.
	Number() uint64

	// Renew extends the lease and returns its duration, measured from the start of the call. If the
	// lease has expired and no other host has acquired the lock, Renew reacquires it in the same
	// term.
	Renew(ctx context.Context) (time.Duration, error)

	// Describe replaces the stored description of the leader, for example after its configuration
	// has changed. If next is not empty, it names the designated successor.
	Describe(ctx context.Context, host Host, next string) error

	// Confirm checks that the term is still the latest one.
	Confirm(ctx context.Context) error

	// Register returns the membership store of a mirror. The store is valid for this term only.
	Register(mirror string) raidstorage.Register

	// Resign releases the lock immediately.
	Resign(ctx context.Context) error
}

// TakenError reports that another host is the leader.
type TakenError struct {
	Leader Leader // the zero value if the leader is no longer known
}

func (e *TakenError) Error() string {
	if e.Leader.Name == "" {
		return "another host is the leader"
	}
	return "host " + e.Leader.Name + " is the leader"
}

// IsTooOld reports whether h lacks a field that every supported release announces.
func (h Host) IsTooOld() bool { return h.Config != "" && h.SortedConfig == "" }

// SameConfig reports whether h and other agree about the definitions of the mirrors.
func (h Host) SameConfig(other Host) bool {
	return h.Config == other.Config || h.SortedConfig != "" && h.SortedConfig == other.SortedConfig
}
