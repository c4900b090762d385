package filestorage

// Bookmarks returns the number of entries in the table of bookmarks.
func Bookmarks(s *Storage) int { return s.f.bookmarks.count }
