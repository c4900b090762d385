package raidstorage

import (
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/health"
)

// Kinds of the warnings that this package raises.
const (
	// WarningDiskLow means that a backend is low on disk space. See [Mirror.TellRoom].
	WarningDiskLow = "disk-low"
	// WarningBlobsMissing means that blob files are missing on some or all backends.
	WarningBlobsMissing = "blobs-missing"
	// WarningDamage means that the last verification found damage or differences on backends
	// that are still in sync, and did not repair them.
	WarningDamage = "damage-found"
)

// Warning is a problem that needs an operator's attention but does not by itself change the
// mirror's [Condition]. Warnings are kept in memory only.
type Warning struct {
	// Kind is a short constant such as "blobs-missing". Alerts and scripts match on it.
	Kind string `json:"kind"`
	// Backend is the name of the affected backend, or empty for the mirror as a whole.
	Backend string `json:"backend,omitempty"`
	// Message describes the problem in one line.
	Message string `json:"message"`
	// Hint is optional advice for the operator.
	Hint string `json:"hint,omitempty"`
	// Since is when the problem began. [Mirror.SetWarning] defaults it to the current time.
	Since time.Time `json:"since,omitzero"`
}

// String returns the message, prefixed with the backend if there is one.
func (w Warning) String() string {
	if w.Backend == "" {
		return w.Message
	}
	return "backend " + w.Backend + ": " + w.Message
}

func (w Warning) log(l *slog.Logger, cleared bool) {
	attrs := []any{"kind", w.Kind}
	if w.Backend != "" {
		attrs = append(attrs, "backend", w.Backend)
	}
	if cleared {
		l.Info("warning cleared", attrs...)
		return
	}
	attrs = append(attrs, "reason", w.Message)
	if w.Hint != "" {
		attrs = append(attrs, "hint", w.Hint)
	}
	l.Warn("warning raised", attrs...)
}

// SetWarning raises w: it is logged, sent to watchers as an [EventWarning], and listed in
// [Status] until it is cleared. If a warning with the same Kind and Backend is already
// active, only its Message and Hint are updated, without an event. A warning about a backend
// that the mirror does not have is ignored. SetWarning does not block.
func (m *Mirror) SetWarning(w Warning) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.storeWarningLocked(w) {
		m.publishWarningLocked(m.warnings[len(m.warnings)-1], false)
	}
}

// storeWarningLocked adds or updates w without an event, and reports whether it was added.
func (m *Mirror) storeWarningLocked(w Warning) bool {
	if i := m.warningIndexLocked(w.Kind, w.Backend); i >= 0 {
		m.warnings[i].Message, m.warnings[i].Hint = w.Message, w.Hint
		return false
	}
	if m.orphanedLocked(w) {
		return false
	}
	if w.Since.IsZero() {
		w.Since = m.now()
	}
	m.warnings = append(m.warnings, w)
	return true
}

// orphanedLocked reports whether w is about a backend that the mirror does not have.
func (m *Mirror) orphanedLocked(w Warning) bool {
	return w.Backend != "" && m.backendNamedLocked(w.Backend) == nil
}

// ClearWarning clears the warning with this kind and backend, if it is active.
func (m *Mirror) ClearWarning(kind, backend string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clearWarningLocked(kind, backend)
}

func (m *Mirror) clearWarningLocked(kind, backend string) {
	if i := m.warningIndexLocked(kind, backend); i >= 0 {
		w := m.warnings[i]
		m.warnings = slices.Delete(m.warnings, i, i+1)
		m.publishWarningLocked(w, true)
	}
}

// TellRoom raises or clears the [WarningDiskLow] of a backend. Package monitor calls it. The
// change is logged, added to the backend's history, and sent to watchers as an [EventRoom]
// instead of an [EventWarning].
func (m *Mirror) TellRoom(name string, low bool, reason string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if low {
		m.storeWarningLocked(Warning{Kind: WarningDiskLow, Backend: name, Message: reason})
	} else if i := m.warningIndexLocked(WarningDiskLow, name); i >= 0 {
		m.warnings = slices.Delete(m.warnings, i, i+1)
	}
	if b := m.backendNamedLocked(name); b != nil {
		b.emitLocked(Event{Kind: EventRoom, Reason: reason, LowRoom: low})
	}
}

func (m *Mirror) warningIndexLocked(kind, backend string) int {
	return slices.IndexFunc(m.warnings, func(w Warning) bool { return w.Kind == kind && w.Backend == backend })
}

func (m *Mirror) publishWarningLocked(w Warning, cleared bool) {
	m.emitLocked(Event{Kind: EventWarning, Backend: w.Backend, Reason: w.Message, Warning: &w, Cleared: cleared})
}

// healthLink is embedded under this name to keep the field unexported.
type healthLink = health.Link

// healthMonitor implements [health.Monitor].
type healthMonitor struct{ m *Mirror }

func (h healthMonitor) Failed() bool { return h.m.Status().Condition == Failed }

func (h healthMonitor) Warn(kind, message, hint string, since time.Time) {
	h.m.SetWarning(Warning{Kind: kind, Message: message, Hint: hint, Since: since})
}

func (h healthMonitor) Clear(kind string) { h.m.ClearWarning(kind, "") }
