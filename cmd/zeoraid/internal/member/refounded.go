package member

// Refounded reports whether -refound has replaced an earlier store, and its membership records with it.
func (s seat) Refounded() bool {
	s.s.mu.Lock()
	defer s.s.mu.Unlock()
	return s.s.store.Generation > 0
}
