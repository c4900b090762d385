package cmdline

import (
	"context"
	"log/slog"
	"sync/atomic"
)

// WithServer returns a logger that completes the commands in the attribute "hint" with t. If the
// server has several storages, the first attribute "storage" names the mirror.
//
// Every part of a server gets a logger that is derived from this one, and finds its own target there
// with [TargetOf].
func WithServer(logger *slog.Logger, t Target, several bool) *slog.Logger {
	h := handler{Handler: logger.Handler(), server: new(atomic.Pointer[Target]), several: new(atomic.Bool)}
	h.server.Store(&t)
	h.several.Store(several)
	return slog.New(h)
}

// SetAdmin changes the admin address of a logger from [WithServer], and of all that are derived from it.
func SetAdmin(logger *slog.Logger, address string) {
	if h, ok := logger.Handler().(handler); ok {
		t := *h.server.Load()
		t.Admin = address
		h.server.Store(&t)
	}
}

// SetSeveral is like [SetAdmin], for whether the server has several storages.
func SetSeveral(logger *slog.Logger, several bool) { handlerOf(logger).several.Store(several) }

// WithBackup returns a logger whose hints are about the <backup> section with the given name. archive
// is as in [Target].
func WithBackup(logger *slog.Logger, name string, archive []string) *slog.Logger {
	h := handlerOf(logger)
	h.backup, h.archive = name, archive
	return slog.New(h).With("backup", name)
}

// WithBackend returns the logger for the storage of the named backend. A file storage does not know that name, and
// logs its path as the attribute "backend". That attribute becomes "file", so that no record has a key twice.
func WithBackend(logger *slog.Logger, name string) *slog.Logger {
	h := handlerOf(logger.With("backend", name))
	h.hasBackend = true
	return slog.New(h)
}

func handlerOf(logger *slog.Logger) handler {
	if h, ok := logger.Handler().(handler); ok {
		return h
	}
	return WithServer(logger, Target{}, false).Handler().(handler)
}

// TargetOf returns the target of the hints that logger records.
func TargetOf(logger *slog.Logger) Target {
	if h, ok := logger.Handler().(handler); ok {
		return h.target()
	}
	return Target{}
}

type handler struct {
	slog.Handler
	server          *atomic.Pointer[Target]
	several         *atomic.Bool
	storage, backup string
	archive         []string
	hasBackend      bool // see WithBackend
}

func (h handler) target() Target {
	t := *h.server.Load()
	t.Archive = h.archive
	if h.several.Load() {
		t.Mirror = h.storage
	}
	if h.backup != "" {
		t.Section = h.storage + "/" + h.backup
	}
	return t
}

// note keeps the first storage, because a record may use that attribute for the storage of a backend.
func (h *handler) note(a slog.Attr) {
	if a.Key == "storage" && h.storage == "" {
		h.storage = a.Value.String()
	}
}

func (h handler) rename(a slog.Attr) slog.Attr {
	if h.hasBackend && a.Key == "backend" {
		a.Key = "file"
	}
	return a
}

// WithAttrs implements [slog.Handler].
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	renamed := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		h.note(a)
		renamed[i] = h.rename(a)
	}
	h.Handler = h.Handler.WithAttrs(renamed)
	return h
}

// WithGroup implements [slog.Handler].
func (h handler) WithGroup(name string) slog.Handler {
	h.Handler = h.Handler.WithGroup(name)
	return h
}

// Handle implements [slog.Handler].
func (h handler) Handle(ctx context.Context, r slog.Record) error {
	completed := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		h.note(a)
		if a.Key == "hint" {
			a.Value = slog.StringValue(h.target().Complete(a.Value.String()))
		}
		completed.AddAttrs(h.rename(a))
		return true
	})
	return h.Handler.Handle(ctx, completed)
}
