package histories_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
)

// propTrace records the events of a history and its first violation.
type propTrace struct {
	err error // set with traceMu held; read by the history's own goroutine

	traceMu sync.Mutex // guards trace, which a watchdog may read
	trace   []string
}

// Write adds a line of the mirror's log to the trace.
func (r *propTrace) Write(line []byte) (int, error) {
	r.note("      | %s", strings.TrimSpace(string(line)))
	return len(line), nil
}

// logger returns a logger that writes to the trace.
func (r *propTrace) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(r, &slog.HandlerOptions{Level: slog.LevelDebug,
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.String("at", a.Value.Time().Format("04:05.000"))
			}
			return a
		}}))
}

func (r *propTrace) note(format string, args ...any) {
	r.traceMu.Lock()
	defer r.traceMu.Unlock()
	r.noteLocked(format, args...)
}

func (r *propTrace) noteLocked(format string, args ...any) {
	r.trace = append(r.trace, fmt.Sprintf(format, args...))
}

func (r *propTrace) soFar() []string {
	r.traceMu.Lock()
	defer r.traceMu.Unlock()
	return slices.Clone(r.trace)
}

// failf records a violation, unless there is one already.
func (r *propTrace) failf(format string, args ...any) {
	r.traceMu.Lock()
	defer r.traceMu.Unlock()
	if r.err == nil {
		r.err = fmt.Errorf(format, args...)
		r.noteLocked("WRONG: %v", r.err)
	}
}

// failed reports whether there was a violation. It is safe for concurrent use.
func (r *propTrace) failed() bool {
	r.traceMu.Lock()
	defer r.traceMu.Unlock()
	return r.err != nil
}

// propShort makes an error fit into a line of the trace.
func propShort(err error) string {
	if err == nil {
		return "ok"
	}
	s := strings.Join(strings.Fields(err.Error()), " ")
	return fmt.Sprintf("%T %.300s", err, s)
}
