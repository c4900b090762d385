package raidstorage

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// The mirror never gives up the last copy of a blob by itself (rule V21). An operator can, in two steps: disabling
// the backend raises a warning, and a disabled backend can be removed or replaced.

// lastCopyError refuses to give up a backend.
type lastCopyError struct{ *InvalidError }

func (e lastCopyError) Unwrap() error { return e.InvalidError }

// lastCopyOn returns a blob that would be lost without the named backend. leaving lists all backends that leave with
// it, and joining the storages that take their place.
func (m *Mirror) lastCopyOn(ctx context.Context, name string, leaving []string, joining ...verify.Replica) (compare.BlobID, bool) {
	var holder verify.Replica
	staying := joining
	for _, s := range m.snapshots() {
		switch {
		case s.name == name && s.state == StateDisabled:
			return compare.BlobID{}, false
		case !s.connected():
		case s.name == name:
			holder = s.session
		case !slices.Contains(leaving, s.name) && (s.serving() || s.state == StateFollowing):
			staying = append(staying, s.session)
		}
	}
	return m.verifier.LastCopy(ctx, holder, staying)
}

// checkLastCopies returns an error if one of the leaving backends is enabled, and has the last copy of a blob.
func (m *Mirror) checkLastCopies(ctx context.Context, op string, leaving []string, joining ...verify.Replica) error {
	for _, name := range leaving {
		if id, found := m.lastCopyOn(ctx, name, leaving, joining...); found {
			return lastCopyError{&InvalidError{Op: op, Reason: fmt.Sprintf(
				"no remaining backend has the blob of object %v, transaction %v, whose last copy would leave with backend %s; "+
					"copy the missing blob files to another backend, or disable %[3]s first to give them up", id.OID, id.TID, name)}}
		}
	}
	return ctx.Err()
}

// warnOfLastCopy reports that the disabled backend b has the last copy of a blob.
func (b *backend) warnOfLastCopy(id compare.BlobID) {
	b.m.SetWarning(Warning{
		Kind: WarningBlobsMissing, Backend: b.cfg.Name,
		Message: fmt.Sprintf("it was disabled with the last copy of one or more blobs (first: object %v, transaction %v)", id.OID, id.TID),
		Hint:    "keep its files; recover it, or copy its blob files to another backend",
	})
}

// onlyIntactCopyOn returns a blob that is known to be damaged on every serving backend but the named one.
func (m *Mirror) onlyIntactCopyOn(name string) (compare.BlobID, bool) {
	sessions := m.view.Load().sessions
	for _, e := range m.damage.Entries(damage.Contents, damage.Blob) {
		if e.Fault.Outcome == heal.Lost && !e.Fault.Undecided { // no backend has it intact
			continue
		}
		intact := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool {
			_, differs := m.damage.Get(s.Name(), damage.Place{Kind: damage.Contents, OID: e.OID, TID: e.TID})
			_, fails := m.damage.Get(s.Name(), damage.Place{Kind: damage.Blob, OID: e.OID, TID: e.TID})
			return differs || fails
		})
		if len(intact) == 1 && intact[0].Name() == name {
			return compare.BlobID{OID: e.OID, TID: e.TID}, true
		}
	}
	return compare.BlobID{}, false
}

// warnOfIntactCopy reports that the disabled backend b has the only intact copy of a blob.
func (b *backend) warnOfIntactCopy(id compare.BlobID) {
	first := fmt.Sprintf("object %v, transaction %v", id.OID, id.TID)
	b.m.SetWarning(Warning{
		Kind: WarningBlobsMissing, Backend: b.cfg.Name,
		Message: "it was disabled with the only intact copy of one or more blobs (first: " + first + ")",
		Hint:    "keep its files; recover it, or copy those blob files to another backend; then run zeoraid verify -blobs -repair",
	})
}
