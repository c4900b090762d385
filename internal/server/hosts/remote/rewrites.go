package remote

import (
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// rewrites counts the changes of a backend other than appends: truncations, packs and closes.
type rewrites struct {
	begun, ended atomic.Uint64
	appended     atomic.Uint64 // the tid of the latest finish that a session has begun
}

// begin must precede such a change, and end must follow it.
func (r *rewrites) begin() (end func()) {
	r.begun.Add(1)
	return func() { r.ended.Add(1) }
}

// Hold returns the open backend for reads outside any session, or nil if it is not open or is being
// rewritten. valid turns false before anything but an append takes effect (rule W3). The backend may lack
// transactions, and may hold some that were never acknowledged: only the leader knows what may be read.
func (e *Exporter) Hold() (backend storage.Storage, valid func() bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ended := e.rewrites.ended.Load()
	begun := e.rewrites.begun.Load()
	if e.closed || e.backend == nil || !isClosed(e.backend.done) || begun != ended {
		return nil, nil
	}
	return e.backend.storage, func() bool { return e.rewrites.begun.Load() == begun }
}

// Appended returns the latest transaction that a leader has begun to finish on the backend, or 0. It
// shows whether the leader uses this backend or another one of the same name. It does not block.
func (e *Exporter) Appended() storage.TID { return storage.TID(e.rewrites.appended.Load()) }
