package filestorage

import "github.com/zeoraid/raidstorage/internal/format/oidindex"

// EditIndex calls edit with the index in memory. Open would notice most damage to a small index file.
func (s *Storage) EditIndex(edit func(*oidindex.Index)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	edit(s.index)
}
