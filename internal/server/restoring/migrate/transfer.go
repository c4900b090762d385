package migrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// dataState is the state of a mirror that does not depend on its membership record. It is stored, so it may only
// gain fields.
type dataState struct {
	Marks raidstorage.Marks `json:"marks"`
	Notes notes             `json:"notes,omitempty"`
	Time  time.Time         `json:"time"` // of a copy
	// Standalone means that a standalone server has written the copy, so no cluster is known to have its referrers.
	Standalone bool `json:"standalone,omitempty"`
}

// notes holds the text of notes, by name.
type notes map[string]json.RawMessage

// referrers returns only that note. Of notes of unknown age, it alone is safe to use: the others could raise a false alarm.
func (n notes) referrers() notes {
	if text := n[statekinds.Referrers]; text != nil {
		return notes{statekinds.Referrers: text}
	}
	return nil
}

// loadDataState reads the state in a cluster's store.
func loadDataState(ctx context.Context, from raidstorage.Register) (s dataState, err error) {
	if s.Marks, err = from.Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{}); err != nil {
		return s, err
	}
	s.Notes, err = loadNotes(ctx, from)
	return s, err
}

func loadNotes(ctx context.Context, from raidstorage.Register) (notes, error) {
	all := make(notes)
	book, ok := from.(raidstorage.Notebook)
	if !ok {
		return all, nil
	}
	for _, name := range statekinds.Notes(statekinds.OfData) {
		if text, err := book.ReadNote(ctx, name); err != nil {
			return nil, err
		} else if text != nil {
			all[name] = text
		}
	}
	return all, nil
}

// addTo completes the state in a store.
func (s dataState) addTo(ctx context.Context, to raidstorage.Register) error {
	if s.Marks != (raidstorage.Marks{}) {
		if _, err := to.Reserve(ctx, s.Marks, raidstorage.Marks{}); err != nil {
			return err
		}
	}
	return s.Notes.addTo(ctx, to, nil)
}

// replaceIn writes the notes to a store whose own are outdated.
func (n notes) replaceIn(ctx context.Context, to raidstorage.Register) error {
	book, ok := to.(raidstorage.Notebook)
	if !ok {
		return nil // the mirror keeps no notes there either
	}
	for name, text := range n {
		if err := book.WriteNote(ctx, name, text); err != nil {
			return fmt.Errorf("write the note %q: %w", name, err)
		}
	}
	return nil
}

// addTo writes the notes that a store lacks. Those that it has are newer, but were made without knowledge of n. So its
// referrers gain those of n, except for the storages in settled.
func (n notes) addTo(ctx context.Context, to raidstorage.Register, settled []string) error {
	book, ok := to.(raidstorage.Notebook)
	if !ok {
		return nil
	}
	missing := make(notes)
	for name, text := range n {
		have, err := book.ReadNote(ctx, name)
		switch {
		case err != nil:
		case have == nil:
			missing[name] = text
		case name == statekinds.Referrers:
			missing[name], err = mergeReferrers(have, text, settled)
		}
		if err != nil {
			return fmt.Errorf("read the note %q: %w", name, err)
		}
	}
	return missing.replaceIn(ctx, to)
}

func mergeReferrers(newer, older json.RawMessage, settled []string) (json.RawMessage, error) {
	var known, earlier map[string]json.RawMessage
	if err := errors.Join(json.Unmarshal(newer, &known), json.Unmarshal(older, &earlier)); err != nil {
		return nil, err
	}
	all := make(map[string]json.RawMessage)
	for name, entry := range earlier {
		if !slices.Contains(settled, name) {
			all[name] = entry
		}
	}
	maps.Copy(all, known)
	return json.Marshal(all)
}
