// Package placement keeps a mirror from filling a file backend whose surroundings show that an
// operator would not want it: a restore beside the file (rule O4), or a disk that is not mounted
// (rule O10).
//
// Only the machine with the disks can look, and only the membership record knows what is normal. The
// mirror therefore passes a [Request] to Backend.Open (package openargs), and the opener reports the
// [State] that it has found. The record stores the state of each backend that the mirror has
// accepted, and a backend is held while its state differs from that in one of these two ways.
//
// Its tests are those of its users, mainly internal/server/hosts/cluster/hold_test.go and tests/mirrortests/backend_hold_test.go.
package placement

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
)

// State describes the surroundings of a file backend. It is stored in the membership record and
// sent between hosts, and is never modified in place.
type State struct {
	// Origins holds the directories of the file and of its blobs.
	Origins []mounts.Origin `json:"origins,omitempty"`
	// Restore describes a restore that has left its traces beside the file.
	Restore Restore `json:"restore,omitzero"`
}

// Restore identifies one restore. The zero value means none.
type Restore struct {
	ID string `json:"id"`
	// Partial is the path of the incomplete file, or empty if the restore has finished.
	Partial string `json:"partial,omitempty"`
}

// Equal reports whether s and other are the same.
func (s State) Equal(other State) bool {
	return s.Restore == other.Restore && slices.Equal(s.Origins, other.Origins)
}

// Notable returns s without the directories on the root file system, which cannot go missing.
func (s State) Notable() State {
	s.Origins = slices.DeleteFunc(slices.Clone(s.Origins), func(o mounts.Origin) bool { return o.Point == "" })
	if len(s.Origins) == 0 {
		s.Origins = nil
	}
	return s
}

// Hold returns why a backend in state s must not be filled automatically, given the state that was
// accepted last. It returns nil if there is no reason.
func (s State) Hold(accepted State) *HeldError {
	if point := s.unmounted(accepted); point != "" {
		return &HeldError{Reason: fmt.Sprintf("the disk that was mounted at %s is missing; mount it", point)}
	}
	switch {
	case s.Restore.ID == "" || s.Restore.ID == accepted.Restore.ID:
		return nil
	case s.Restore.Partial != "":
		return &HeldError{Reason: fmt.Sprintf("an unfinished restore has left %s; repeat its command to complete it, or remove that file", s.Restore.Partial)}
	}
	return &HeldError{Reason: "it was restored to an earlier time, and a resync would undo that", Restored: true}
}

// unmounted returns a mount point of accepted that s lacks, or "".
func (s State) unmounted(accepted State) string {
	for _, former := range accepted.Origins {
		if slices.ContainsFunc(s.Origins, func(o mounts.Origin) bool { return o.Unmounted(former) }) {
			return former.Point
		}
	}
	return ""
}

// HeldError reports that a backend is not created or filled without an operator.
type HeldError struct {
	Reason   string
	Restored bool // it holds a finished restore, which a forced start can make the database
}

func (e *HeldError) Error() string { return e.Reason }

// Request is what a mirror tells the opener of a backend. The zero value opens an existing file in
// any state, and creates one unless a restore is unfinished.
type Request struct {
	Accepted State `json:"accepted,omitzero"`
	// Resync means that the mirror has no use for a held backend, so that opening it is wasted.
	Resync bool `json:"resync,omitempty"`
	// Override means that an operator has asked to fill the backend.
	Override bool `json:"override,omitempty"`
	// Redundant means that another backend has the database, so that a deleted file need not be saved.
	Redundant bool `json:"redundant,omitempty"`
	// Exported means that the backend belongs to a cluster. Its host sets it.
	Exported bool `json:"-"`
}
