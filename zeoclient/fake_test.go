//go:build long

package zeoclient

// iterators counts the server's open iterators.
func (f *fake) iterators() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for c := range f.conns {
		n += len(c.iterators)
	}
	return n
}
