package cluster

// The state of a mirror stays in the election service when the mirror leaves the configuration, because a site that is
// taken out for a while needs it on its return. Only an operator retires it, which frees the name (rule H12).

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage"
)

// removedNote is a note of agreedStore, with a removal for each name. Versions that do not know it never read it.
const removedNote = "removed"

// removal is what the cluster knows about a name that has left its configuration. It is stored, so it may only gain fields.
type removal struct {
	// Absent means that a leader has served without the mirror, and none with it since.
	Absent bool `json:"absent,omitempty"`
	// Retired is the last term in which its state was retired. The epochs that hosts have seen until then are void.
	Retired uint64 `json:"retired,omitempty"`
}

// retirer is an optional interface of a [Term].
type retirer interface {
	// Retire atomically sets all state of a mirror aside, so that its store is empty. It destroys nothing.
	Retire(ctx context.Context, mirror string) error
}

// SeenMirrors returns the names of all mirrors of which this host has seen a membership record.
func (t *Tenure) SeenMirrors() []string { return t.r.history.mirrors() }

// NoteServed records which mirrors the term serves, and so which ones are absent.
func (t *Tenure) NoteServed(ctx context.Context, served []string) error {
	seen := t.r.history.mirrors()
	return t.updateRemovals(ctx, func(all map[string]removal) {
		for _, name := range seen {
			r := all[name]
			isRetired := r.Retired >= t.r.history.version(name).Term
			r.Absent = !slices.Contains(served, name) && (r.Absent || !isRetired)
			all[name] = r
		}
	})
}

// WasAbsent reports whether the cluster has served without the mirror, and has not opened or retired it since.
func (t *Tenure) WasAbsent(ctx context.Context, mirror string) bool {
	all, _ := t.removals(ctx) // it only selects a hint
	return all[mirror].Absent
}

// Retire sets the state of a mirror aside, and reports whether it had a membership record. The mirror must not be open.
func (t *Tenure) Retire(ctx context.Context, mirror string) (bool, error) {
	store, ok := t.term.(retirer)
	if !ok || mirror == agreedStore {
		return false, nil
	}
	if record, err := t.term.Register(mirror).Load(ctx); err != nil || record.Epoch == 0 {
		return false, t.Notice(err)
	}
	// This comes first: after a crash, hosts would otherwise take the empty store for a restored backup.
	if err := t.updateRemovals(ctx, func(all map[string]removal) { all[mirror] = removal{all[mirror].Absent, t.number} }); err != nil {
		return false, err
	}
	if err := store.Retire(ctx, mirror); err != nil {
		return false, fmt.Errorf("retire the state of mirror %s: %w", mirror, t.Notice(err))
	}
	t.mu.Lock()
	t.loaded[mirror] = 0 // heartbeats announce this epoch; a host that has seen the record in this term keeps its own
	delete(t.sent, mirror)
	t.r.history.resetEpoch(mirror, t.number)
	t.mu.Unlock()
	return true, t.updateRemovals(ctx, func(all map[string]removal) { all[mirror] = removal{Retired: t.number} })
}

// checkEpoch returns an [*OlderError] if this host has seen a later record of the mirror, unless that was retired.
func (t *Tenure) checkEpoch(ctx context.Context, mirror string, epoch uint64) error {
	seen := t.r.history.version(mirror)
	if epoch >= seen.Epoch {
		return nil
	}
	all, err := t.removals(ctx)
	if retired := all[mirror].Retired; err != nil || retired > 0 && retired >= seen.Term {
		return err
	}
	return &OlderError{Mirror: mirror, Seen: seen.Epoch, Have: epoch}
}

func (t *Tenure) removals(ctx context.Context) (map[string]removal, error) {
	all := make(map[string]removal)
	book, ok := t.Register(agreedStore).(raidstorage.Notebook)
	if !ok {
		return all, nil
	}
	note, err := book.ReadNote(ctx, removedNote)
	if err == nil && note != nil {
		err = json.Unmarshal(note, &all)
	}
	if err != nil {
		return nil, fmt.Errorf("read the list of removed mirrors: %w", err)
	}
	return all, nil
}

// updateRemovals stores the result of edit, if that differs. Calls must not overlap.
func (t *Tenure) updateRemovals(ctx context.Context, edit func(map[string]removal)) error {
	before, err := t.removals(ctx)
	if err != nil {
		return err
	}
	all := maps.Clone(before)
	edit(all)
	maps.DeleteFunc(all, func(_ string, r removal) bool { return r == removal{} })
	if maps.Equal(all, before) {
		return nil
	}
	book, ok := t.Register(agreedStore).(raidstorage.Notebook)
	if !ok {
		return errors.ErrUnsupported
	}
	note, _ := json.Marshal(all) // it cannot fail
	return book.WriteNote(ctx, removedNote, note)
}
