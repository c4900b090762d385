package filestorage

import "os"

// Syncer is a syncer.
type Syncer struct{ s syncer }

func NewSyncer() *Syncer { return &Syncer{} }

func (s *Syncer) Sync(f *os.File) error { return s.s.sync(f) }

func (s *Syncer) Close() { s.s.close() }

// Beside tells whether the kernel syncs without one of our threads.
func (s *Syncer) Beside() bool { return s.s.queue != 0 }

// RefusesWrites is the read-only probe of Check, with a replacement for os.OpenFile.
func RefusesWrites(path string, open func(string, int, os.FileMode) (*os.File, error)) bool {
	return refusesWrites(path, open)
}

// ExplainNoSpace is what I/O errors pass through, on a file system with so many free inodes.
func ExplainNoSpace(err error, free int64) error {
	return explainNoSpace(err, func(string) (int64, int64) { return free, 1000 })
}
