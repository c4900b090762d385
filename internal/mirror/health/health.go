// Package health lets the ZEO server query and report the health of a mirror that it serves,
// without linking the mirror's package and without adding to the mirror's public API. The mirror's [Monitor] has
// further optional interfaces, here and in the packages generations and removals.
package health

import (
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// ErrPackNeedsBackup is wrapped by the refusal of a pack that could remove history which a backup lacks.
var ErrPackNeedsBackup = errors.New("pack refused")

// Monitor is the health of a mirror.
type Monitor interface {
	// Failed reports whether the mirror cannot commit.
	Failed() bool
	// Warn raises a warning about the mirror as a whole.
	Warn(kind, message, hint string, since time.Time)
	// Clear clears the warning that Warn raised.
	Clear(kind string)
}

// Blocker is implemented by the Monitor of a mirror in this process.
type Blocker interface {
	// Block makes all further votes fail with the given cause, until it is called with nil.
	Block(cause error)
	// IsBlocked reports whether Block has a cause.
	IsBlocked() bool
	// Hold makes commits wait until the channel is closed.
	Hold(until <-chan struct{})
}

// Owner is implemented by the Monitor of a mirror in this process.
type Owner interface {
	// CloseFirst makes the mirror's Close begin with a call of stop, during which the mirror still works. Call it at most
	// once, before the mirror is shared.
	CloseFirst(stop func() error)
}

// Replicated is implemented by the Monitor of a mirror in this process.
type Replicated interface {
	// Replicas returns the in-sync backends by name, for reading. A failed read degrades none.
	Replicas() map[string]storage.Storage
}

// Link is embedded in a storage so that [Of] finds its monitor. Its only method is unexported, so
// it is promoted to wrappers that embed the storage but is no part of their API.
type Link struct{ m Monitor }

// LinkTo returns a link to m.
func LinkTo(m Monitor) Link { return Link{m} }

func (l *Link) monitor() Monitor { return l.m }

// Of returns the monitor of a storage that embeds a [Link] or wraps such a storage, or nil.
func Of(s any) Monitor {
	switch s := s.(type) {
	case interface{ monitor() Monitor }:
		return s.monitor()
	case interface{ Unwrap() storage.Storage }:
		return Of(s.Unwrap())
	}
	return nil
}
