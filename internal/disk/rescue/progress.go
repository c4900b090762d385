package rescue

import (
	"context"
	"log/slog"
)

// levelProgress marks the records that report progress. It is below every level that a log can be set to.
const levelProgress = slog.LevelDebug - 100

func (j *job) reportProgress() {
	j.group.progress.Add(1)
	j.Log.Log(context.Background(), levelProgress, "saved a part of the deleted data file")
}

// OnProgress returns a logger that calls f whenever a storage that uses it has saved a part of a deleted file.
// The logger is all that a server passes to every storage, whether a mirror, a host or the server owns it.
func OnProgress(logger *slog.Logger, f func()) *slog.Logger {
	return slog.New(progressHandler{logger.Handler(), f})
}

type progressHandler struct {
	next   slog.Handler
	report func()
}

func (h progressHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level == levelProgress || h.next.Enabled(ctx, level)
}

func (h progressHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level != levelProgress {
		return h.next.Handle(ctx, r)
	}
	h.report()
	return nil
}

func (h progressHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return progressHandler{h.next.WithAttrs(attrs), h.report}
}

func (h progressHandler) WithGroup(name string) slog.Handler {
	return progressHandler{h.next.WithGroup(name), h.report}
}
