// Package decision carries an operator's choice of data from "zeoraid restore" to the server. The command
// stores a [Decision] in the state directory, and changes no log. The server applies it with [Start].
//
// Later versions read these files, so the types may only gain fields.
package decision

import (
	"cmp"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// State is how far the server has got with a decision.
type State string

// The states of a decision. Only Pending and Begun have any effect.
const (
	Pending   State = "pending"
	Begun     State = "begun"
	Applied   State = "applied"
	Suspended State = "suspended"
)

// Window is the time, after a decision was stored, during which the decision also gives up new commits, provided that the
// server has been running since. The clients of a running server do not stop for the command.
const Window = 5 * time.Minute

// Decision names the history that each affected mirror is to serve.
type Decision struct {
	ID      string    `json:"id"`
	State   State     `json:"state"`
	Stored  time.Time `json:"stored"`
	Command string    `json:"command"` // previews the same request again
	Choices []Choice  `json:"choices,omitempty"`
	// Through is the end of the history that the operator has given up (rule O2).
	Through storage.TID `json:"through"`
	// Refound replaces the store of an embedded etcd. Without choices, this host only joins a later store.
	Refound bool `json:"refound,omitempty"`
	// Problem is why the decision is suspended, or why the last attempt has failed.
	Problem string `json:"problem,omitempty"`
	// User has run the command, through sudo if SudoUser is set. Both are for the audit trail.
	User     string `json:"user,omitempty"`
	SudoUser string `json:"sudo_user,omitempty"`
}

// Choice is the part of a decision that concerns one mirror.
type Choice struct {
	Mirror  string      `json:"mirror"`
	Backend string      `json:"backend"` // the local backend that becomes authoritative
	End     storage.TID `json:"end"`     // a transaction that the backend must hold
	// Staged means that staged data replaces the backend. Cut removes the transactions after End.
	Staged bool `json:"staged,omitempty"`
	Cut    bool `json:"cut,omitempty"`
	// Origin describes the staged data.
	Origin opening.Origin `json:"origin,omitzero"`
	// Seen is the latest transaction that was found anywhere. Newest means that the operator has asked for the newest
	// history, and has not agreed to give up a later history that turns up.
	Seen   storage.TID `json:"seen"`
	Newest bool        `json:"newest,omitempty"`
	// ReplacedEnd is the last transaction of the history that was served. It is set only if Seen may belong to another
	// history. SavedLogPath is the file on this host in which the served history will be saved. It is set only if
	// reversing the restore may have to name that file.
	ReplacedEnd  storage.TID `json:"replaces,omitempty"`
	SavedLogPath string      `json:"kept,omitempty"`
	// Adopt lists the <backup> sections whose owners have not objected (rule O7).
	Adopt []string `json:"adopt,omitempty"`
}

// Discards reports whether c gives up any transaction that was found.
func (c Choice) Discards() bool { return c.Seen > c.End || c.ReplacedEnd != 0 }

// Active reports whether d, which may be nil, has yet to be applied.
func (d *Decision) Active() bool { return d != nil && (d.State == Pending || d.State == Begun) }

// Choice returns the choice for a mirror, or nil. d may be nil.
func (d *Decision) Choice(mirror string) *Choice {
	if d != nil {
		if i := slices.IndexFunc(d.Choices, func(c Choice) bool { return c.Mirror == mirror }); i >= 0 {
			return &d.Choices[i]
		}
	}
	return nil
}

func (d *Decision) wantsNewest() bool {
	return !slices.ContainsFunc(d.Choices, func(c Choice) bool { return !c.Newest })
}

// WayBackTID returns the tid to which another restore must go to reverse d, or 0 if d discards nothing.
func (d *Decision) WayBackTID() (at storage.TID) {
	if slices.ContainsFunc(d.Choices, Choice.Discards) {
		for _, c := range d.Choices {
			at = max(at, cmp.Or(c.ReplacedEnd, c.Seen))
		}
	}
	return at
}

// Barrier keeps all hosts from serving while a decision is half applied (rule O3). The zero value is none.
type Barrier struct {
	ID      string   `json:"id,omitempty"`
	Host    string   `json:"host,omitempty"`
	Mirrors []string `json:"mirrors,omitempty"`
	Command string   `json:"command,omitempty"`
	Newest  bool     `json:"newest,omitempty"` // all choices have Newest set
}
