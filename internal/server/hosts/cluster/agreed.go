package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// The agreed configuration is stored twice. A note, which only the latest term can write, is
// authoritative. The leader's description holds a copy, which the standbys follow, so that their
// digests equal the leader's (rule H13). A change has these steps (rule H18):
//
//	propose   Store the current and the next version in the note.
//	apply     Change the mirror. A change of backends is one update of its membership record.
//	confirm   Store the next version as the current one.
//	announce  Describe the leader with it.
//
// Crash points: a takeover that finds a proposal adopts it if the membership record or the last
// leader shows that it was applied, and discards it otherwise. So the configuration always has the
// backends of the record, and a refused proposal needs no cleanup.

// The note is in the store of a name that no mirror of a cluster can have.
const agreedStore, agreedNote = "@cluster", "configuration"

// Agreed is a version of the configuration that all hosts follow. It must not be modified.
type Agreed struct {
	Version uint64 `json:"version"`
	// Config is [Host.Config] of the hosts that follow this version.
	Config string `json:"config,omitempty"`
	// Data is opaque to this package, and must hold no secrets. It is empty if the agreement was
	// dissolved, so that each host uses its own configuration.
	Data json.RawMessage `json:"data,omitempty"`
}

// InForce reports whether a, which may be nil, overrides the hosts' own configurations.
func (a *Agreed) InForce() bool { return a != nil && len(a.Data) > 0 }

// Next returns the version after a, which may be nil.
func (a *Agreed) Next(config string, data json.RawMessage) *Agreed {
	return &Agreed{Version: a.version() + 1, Config: config, Data: data}
}

func (a *Agreed) version() uint64 {
	if a == nil {
		return 0
	}
	return a.Version
}

// agreement is the stored note.
type agreement struct {
	Term     uint64  `json:"term"` // in which it was written
	Current  *Agreed `json:"current"`
	Proposed *Agreed `json:"proposed,omitempty"`
}

// follow makes this host follow a, the configuration of the leader of term, unless it knows a later
// one.
func (r *Runner) follow(term uint64, a *Agreed) {
	r.following.Lock()
	defer r.following.Unlock()
	if r.history.observeAgreed(term, a) && r.cfg.Follow != nil {
		r.cfg.Follow(a)
	}
}

// Baseline returns the value last passed to [Runner.SetBaseline], even in an earlier run.
func (r *Runner) Baseline() map[string]string { return r.history.snapshot().Baseline }

// SetBaseline saves, in [Config.StateDir], the agreed settings that this host's own configuration
// was last seen to have. The caller must not modify them afterwards.
func (r *Runner) SetBaseline(settings map[string]string) { r.history.setBaseline(settings) }

// LoadAgreed makes this host follow the stored configuration. Call it before opening the mirrors.
// applied reports whether the membership records show that a proposed change was made.
//
// It returns an error if this host has seen a later version, unless the takeover is forced.
func (t *Tenure) LoadAgreed(ctx context.Context, applied func(current, proposed *Agreed) (bool, error)) error {
	book, ok := t.Register(agreedStore).(raidstorage.Notebook)
	if !ok {
		return nil
	}
	var stored agreement
	note, err := book.ReadNote(ctx, agreedNote)
	if err == nil && note != nil {
		err = json.Unmarshal(note, &stored)
	}
	if err != nil {
		return fmt.Errorf("read the agreed configuration: %w", err)
	}
	a, seen := stored.Current, t.r.history.snapshot().Agreed
	if p := stored.Proposed; p != nil {
		made := seen.version() == p.Version && seen.Config == p.Config
		if !made {
			if made, err = applied(a, p); err != nil {
				return err
			}
		}
		if made {
			a = p
		}
	}
	// Versions that do not know the note announce no copy. A leader may also have died before it
	// could announce the first change.
	unaware := t.previous.Agreed == nil && (stored.Term != t.previous.Term || a.version() == 1)
	switch {
	case seen.version() > a.version() && !t.Forced():
		return fmt.Errorf("the agreed configuration has version %d, but this host has seen %d: the election service may have been restored from an old backup", a.version(), seen.Version)
	case seen.version() > a.version():
		a = seen
	case a.InForce() && unaware && t.previous.Config != a.Config:
		t.r.cfg.Logger.Warn("agreed configuration discarded: the last leader had another one", "leader", t.previous.Name)
		a = a.Next("", nil)
	}
	if a != stored.Current || stored.Proposed != nil {
		return t.Agree(ctx, a)
	}
	return t.announce(a)
}

// Change replaces the agreed configuration. current is the one in effect; the first change of a
// cluster introduces it. apply changes the mirrors, and must change nothing if it fails. Calls must
// not overlap.
func (t *Tenure) Change(ctx context.Context, current, next *Agreed, apply func() error) error {
	err := t.store(ctx, agreement{Current: current, Proposed: next})
	if err == nil {
		err = t.announce(current)
	}
	if err != nil {
		return fmt.Errorf("nothing was changed: propose the configuration: %w", err)
	}
	if err := apply(); err != nil {
		return err
	}
	t.r.follow(t.number, next) // even if it cannot be confirmed; a renewal of the lease then announces it
	if err := t.Agree(context.WithoutCancel(ctx), next); err != nil {
		return fmt.Errorf("the change is in effect, but a failover may undo it until the election service responds: %w", err)
	}
	return nil
}

// Agree stores a, and then makes this host follow and announce it.
func (t *Tenure) Agree(ctx context.Context, a *Agreed) error {
	if err := t.store(ctx, agreement{Current: a}); err != nil {
		return fmt.Errorf("store the agreed configuration: %w", err)
	}
	return t.announce(a)
}

func (t *Tenure) announce(a *Agreed) error {
	if a == nil {
		return nil
	}
	t.r.follow(t.number, a)
	return t.request(t.describe)
}

func (t *Tenure) store(ctx context.Context, v agreement) error {
	book, ok := t.Register(agreedStore).(raidstorage.Notebook)
	if !ok {
		return errors.New("the election service cannot store a configuration")
	}
	v.Term = t.number
	note, err := json.Marshal(v)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return book.WriteNote(ctx, agreedNote, note)
}
