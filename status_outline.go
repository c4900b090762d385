package raidstorage

// Outline returns a status that has only Condition, Blocked and Backends. A server polls these for each mirror,
// and the rest of [Mirror.Status] costs five times as much.
func (h healthMonitor) Outline() Status {
	m := h.m
	m.mu.Lock()
	defer m.mu.Unlock()
	condition, stopped, blocked := m.conditionLocked()
	s := Status{Condition: condition, Backends: make([]BackendStatus, len(m.backends))}
	if stopped == nil && blocked != nil {
		s.Blocked = blocked.Error()
	}
	if m.view.Load().closed {
		s.Condition = Failed
	}
	for i, b := range m.backends {
		s.Backends[i] = b.statusLocked()
	}
	return s
}
