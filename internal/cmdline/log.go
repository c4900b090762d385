package cmdline

import (
	"context"
	"log/slog"
)

// NewHandler returns a handler that completes the commands in the attribute "hint", and passes the
// record to next. It calls target with the attribute "storage", which may be empty.
func NewHandler(next slog.Handler, target func(storage string) Target) slog.Handler {
	return handler{Handler: next, target: target}
}

type handler struct {
	slog.Handler
	target  func(storage string) Target
	storage string
}

// WithAttrs implements [slog.Handler].
func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	for _, a := range attrs {
		if a.Key == "storage" {
			h.storage = a.Value.String()
		}
	}
	h.Handler = h.Handler.WithAttrs(attrs)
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
		switch a.Key {
		case "storage":
			h.storage = a.Value.String()
		case "hint":
			a.Value = slog.StringValue(h.target(h.storage).Complete(a.Value.String()))
		}
		completed.AddAttrs(a)
		return true
	})
	return h.Handler.Handle(ctx, completed)
}
