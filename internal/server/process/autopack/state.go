package autopack

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// note is the name of the state in the membership store. Versions that do not know it never read it.
const note = "autopack"

const (
	storeTimeout = 10 * time.Second
	// closeTimeout bounds the last save, which delays a switchover.
	closeTimeout = 500 * time.Millisecond
	// saveInterval bounds the measured time that a crash loses.
	saveInterval = 15 * time.Minute
)

// state is the durable state of a scheduler.
type state struct {
	Calendar string `json:"calendar"`
	// Done is the time up to which all runs have a final result.
	Done time.Time `json:"done"`
	// Begun is saved before its pack starts. It lets a successor recognize a pack that completed
	// although its result was not saved.
	Begun *Run `json:"begun,omitempty"`
	// Attempts counts the attempts for the run of Begun, including that one.
	Attempts    int       `json:"attempts,omitempty"`
	Last        *Run      `json:"last,omitempty"`
	LastSuccess time.Time `json:"last_success,omitzero"`
	// Took and Size describe the last completed pack, for estimating the next.
	Took  time.Duration `json:"took_ns,omitempty"`
	Size  int64         `json:"size_bytes,omitempty"`
	Clock clockLog      `json:"clock"`
}

// load reads the state. It starts afresh if there is none, or if it is damaged.
func (r *runner) load(ctx context.Context) error {
	book, ok := r.Mirror.Notebook()
	if !ok {
		return errors.New("the membership store cannot hold the state of the schedule")
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	data, err := book.ReadNote(ctx, note)
	if _, damaged := errors.AsType[*storage.CorruptError](err); err != nil && !damaged && !osfile.IsBadSector(err) {
		return fmt.Errorf("read the state of the schedule: %w", err)
	}
	r.state = new(state)
	if err == nil && data != nil {
		err = json.Unmarshal(data, r.state)
	}
	if err != nil {
		r.Logger.Warn("state of the pack schedule is damaged; continuing with the next scheduled time", "err", err)
		r.state = new(state)
	}
	if r.state.Clock.Seen.IsZero() {
		r.state.Clock.Seen = r.firstSeen
	}
	return nil
}

// save writes the state. After an error, the state stays marked as unsaved.
func (r *runner) save(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	r.unsaved = true
	book, _ := r.Mirror.Notebook() // load has checked it
	data, err := json.Marshal(r.state)
	if err == nil {
		err = book.WriteNote(ctx, note, data)
	}
	if err != nil {
		return fmt.Errorf("save the state of the schedule: %w", err)
	}
	r.unsaved, r.saved = false, time.Now()
	return nil
}
