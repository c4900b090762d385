package damage

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// While the list keeps changing, the pause between its saves doubles from minSavePause.
const (
	minSavePause = 10 * time.Millisecond
	maxSavePause = time.Minute
)

// Notebook is the part of raidstorage.Notebook that holds the list.
type Notebook interface {
	ReadNote(ctx context.Context, name string) (json.RawMessage, error)
	WriteNote(ctx context.Context, name string, note json.RawMessage) error
}

// SaverConfig configures a [Saver].
type SaverConfig struct {
	Timeout    func() time.Duration // for reading or writing all notes
	RetryDelay time.Duration        // the least pause after a failure
	Logger     *slog.Logger
}

// Saver keeps a [List] across restarts.
type Saver struct {
	list    *List
	cfg     SaverConfig
	unsaved chan struct{}              // signals that the list has changed; capacity 1
	stored  map[string]json.RawMessage // by name; nil for a note whose contents are unknown
}

// NewSaver returns a saver of list.
func NewSaver(list *List, cfg SaverConfig) *Saver {
	return &Saver{list: list, cfg: cfg, unsaved: make(chan struct{}, 1)}
}

// Changed schedules a save. It does not block, and may be called at any time.
func (s *Saver) Changed() {
	select {
	case s.unsaved <- struct{}{}:
	default:
	}
}

// Load adds the stored list, as far as it concerns the given backends. It reports whether a part of it is lost for good.
func (s *Saver) Load(ctx context.Context, book Notebook, backends []string) (isLost bool) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout())
	defer cancel()
	s.stored, _ = NewList(nil).Notes() // a missing note counts as empty
	for name, add := range map[string]func(json.RawMessage) error{
		TransactionsNote: s.list.LoadTransactions,
		PlacesNote:       func(note json.RawMessage) error { return s.list.LoadPlaces(note, backends) },
	} {
		note, err := book.ReadNote(ctx, name)
		if err == nil && note != nil {
			s.stored[name], err = note, add(note)
		}
		if osfile.IsBadSector(err) || errtype.Is[*storage.CorruptError](err) {
			s.stored[name], isLost = nil, true
			s.Changed()
		}
		if err != nil {
			s.cfg.Logger.Warn("cannot read the list of known damage",
				"note", name, "err", err, "hint", `run "zeoraid verify -blobs -keep-all"`)
		}
	}
	return isLost
}

// Run stores the list after its changes, and a last time when ctx is done. It must follow [Saver.Load].
func (s *Saver) Run(ctx context.Context, book Notebook) {
	for pause := minSavePause; ; pause = min(2*pause, maxSavePause) {
		if len(s.unsaved) == 0 {
			pause = minSavePause
		}
		select {
		case <-s.unsaved:
		case <-ctx.Done():
		}
		isLast := ctx.Err() != nil
		if err := s.save(ctx, book); err != nil {
			s.cfg.Logger.Warn("cannot save the list of known damage", "err", err)
			pause = max(pause, s.cfg.RetryDelay)
			s.Changed()
		}
		if isLast {
			return
		}
		_ = backoff.Sleep(ctx, pause) // closing ends it
	}
}

// save writes the notes that differ from the stored ones.
func (s *Saver) save(ctx context.Context, book Notebook) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.cfg.Timeout())
	defer cancel()
	notes, err := s.list.Notes()
	if err != nil {
		return err
	}
	for name, note := range notes {
		if bytes.Equal(note, s.stored[name]) {
			continue
		}
		s.stored[name] = note
		if failure := book.WriteNote(ctx, name, note); failure != nil {
			s.stored[name], err = nil, errors.Join(err, failure)
		}
	}
	return err
}
