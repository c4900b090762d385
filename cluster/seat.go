package cluster

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Host is what a host tells of itself to the others.
type Host struct {
	Name string `json:"name"`
	// ZEO and Admin are its addresses for clients and for operators, as others reach them.
	ZEO   string `json:"zeo,omitempty"`
	Admin string `json:"admin,omitempty"`
	// Config is a digest of the configuration: hosts whose digests differ would not agree on
	// what a mirror is.
	Config string `json:"config,omitempty"`
	// Lends are the members that it has open itself, as MIRROR/MEMBER. Reaches are all that it
	// can use now, its own and those of others.
	Lends   []string  `json:"lends,omitempty"`
	Reaches []string  `json:"reaches,omitempty"`
	Since   time.Time `json:"since"` // since when it runs
	// Epochs are, of a leader, those of the mirrors' membership records. Who has seen them
	// notices later that the seat was restored from a backup.
	Epochs map[string]uint64 `json:"epochs,omitempty"`
	// Idle is told by a leader that has served nobody, when it gives the seat up: how many terms
	// have ended so, one after the other, its own included.
	Idle uint64 `json:"idle,omitempty"`
	// Failure is set by the Runner in the leader's record only. It explains why the latest attempt to
	// lead failed, and is passed on from term to term until a leader serves clients.
	Failure string `json:"failure,omitempty"`

	// Priority orders hosts in an election: the highest wins. 0 counts as 1.
	Priority int `json:"priority,omitempty"`
	// Fallback marks a host that leads only while no regular host can.
	Fallback bool `json:"fallback,omitempty"`
	// NeverLeads keeps the host out of elections, unless an operator forces it to lead.
	NeverLeads bool `json:"never_leads,omitempty"`
	// Fault explains why the host cannot serve clients properly, for example a full disk. Such a
	// host leads only while no other host can. The text must not change while the fault lasts.
	Fault string `json:"fault,omitempty"`
}

// Leader is a host that leads, in its term. The zero value is nobody.
type Leader struct {
	Host
	Term uint64    `json:"term"`
	Led  time.Time `json:"led"` // since when
	// Next is the host that is to lead after it, if an operator has named one.
	Next string `json:"next,omitempty"`
}

// served returns the last term in which clients may have been served.
func (l Leader) served() uint64 { return l.Term - min(l.Idle, l.Term) }

// AnyTerm has Seat.Take go on whoever led last.
const AnyTerm = ^uint64(0)

// Seat is the place of the leader. It must be linearizable, and durable when it answers. All
// methods obey their context, and may be called from several goroutines.
type Seat interface {
	// Leader returns who leads now.
	Leader(ctx context.Context) (Leader, error)

	// Last returns who leads now or, if nobody does, who was the last one: the leader of the
	// last term. It stays known as long as the seat is.
	Last(ctx context.Context) (Leader, error)

	// Wait returns when nobody leads. It may do so too early.
	Wait(ctx context.Context) error

	// Take makes host the leader of a new term, which is greater than all before, if nobody
	// leads, and the last term is still after, or after is AnyTerm; else it returns a *TakenError.
	// After any other error it may have been taken: it is free again after the time of the lease.
	Take(ctx context.Context, host Host, after uint64) (Term, error)

	// Free frees the seat if died leads, which is a host in one run of its: Since tells runs apart. It
	// is for who knows that this run is over, so that nobody waits for the end of the lease.
	Free(ctx context.Context, died Host) error

	// Attend tells the others of a host, for a few seconds. It is to be called each second.
	Attend(ctx context.Context, host Host) error

	// Hosts returns those that attend, by name in order.
	Hosts(ctx context.Context) ([]Host, error)
}

// Term is the time of one leader. A *raidstorage.DeposedError of any method says that it is
// over for good, as another host has begun one.
type Term interface {
	// Number tells terms apart; later ones are greater.
	Number() uint64

	// Renew keeps the seat for another time of the lease, and returns that time. It counts
	// from the moment of the call. If the lease had run out, and nobody has taken the seat,
	// it is taken again in the same term.
	Renew(ctx context.Context) (time.Duration, error)

	// Describe replaces what the seat tells of the leader: its configuration has changed, or
	// next, a host's name, is to lead after it.
	Describe(ctx context.Context, host Host, next string) error

	// Confirm asks whether the term is still the last one.
	Confirm(ctx context.Context) error

	// Register returns the register of a mirror, which is good for this term only.
	Register(mirror string) raidstorage.Register

	// Resign frees the seat for others at once.
	Resign(ctx context.Context) error
}

// TakenError says that another host leads.
type TakenError struct {
	Leader Leader // the zero value if it is not known any more
}

func (e *TakenError) Error() string {
	if e.Leader.Name == "" {
		return "another host is the leader"
	}
	return "host " + e.Leader.Name + " is the leader"
}
