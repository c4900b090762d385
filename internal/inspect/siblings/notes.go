package siblings

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
)

// Notebook holds what a storage remembers across restarts, as raidstorage.Notebook does.
type Notebook interface {
	WriteNote(ctx context.Context, name string, note json.RawMessage) error
	ReadNote(ctx context.Context, name string) (json.RawMessage, error)
}

// notebook returns the place for the notes of m, or nil.
func (m *member) notebook() Notebook {
	if mirror := m.mirror(); mirror != nil {
		return mirror.Notebook()
	}
	if path := m.options().Path; path != "" {
		return besideFile(path)
	}
	return nil
}

// readNote leaves into unchanged if there is no such note.
func (m *member) readNote(ctx context.Context, name string, into any) error {
	book := m.notebook()
	if book == nil {
		return nil
	}
	note, err := deadline.Call(ctx, abandoning(briefTimeout), func(ctx context.Context) (json.RawMessage, error) {
		return book.ReadNote(ctx, name)
	})
	if err == nil && note != nil {
		err = json.Unmarshal(note, into)
	}
	if err != nil {
		return fmt.Errorf("read the note %q of storage %s: %w", name, m.name, err)
	}
	return nil
}

func (m *member) writeNote(ctx context.Context, name string, value any) error {
	book := m.notebook()
	note, err := json.Marshal(value)
	if err == nil && book != nil {
		err = deadline.Do(ctx, abandoning(briefTimeout), func(ctx context.Context) error { return book.WriteNote(ctx, name, note) })
	}
	if err != nil {
		return fmt.Errorf("write the note %q of storage %s: %w", name, m.name, err)
	}
	return nil
}

// besideFile is the Notebook of the data file at this path, which has no state directory.
type besideFile string

func (f besideFile) path(name string) string { return string(f) + "." + name }

func (f besideFile) ReadNote(_ context.Context, name string) (note json.RawMessage, err error) {
	err = statefile.Read(f.path(name), &note)
	return note, err
}

func (f besideFile) WriteNote(_ context.Context, name string, note json.RawMessage) error {
	text, err := statefile.Encode(note)
	if err != nil {
		return err
	}
	return osfile.Replace(f.path(name), append(text, '\n'))
}
