package filestorage

// liveBlobs tells which of some blobs the log has, as far as it has read the log. A blob that
// nobody needed may be needed again: a recovery brings back transactions that the file had before.
// They put their blobs in place with the commit lock held, so whoever removes one asks again with it held.
type liveBlobs struct {
	r     *logReader
	names []blobName // in order of oid and tid
	marks []bool
	pos   int64 // up to where the log was read
}

// blobRemoveBatch is how many blobs are removed while commits wait: for about a millisecond.
const blobRemoveBatch = 16

// catchUp reads what came into the log since, and what waits for the disk. An error, if
// transactions were cut off.
func (b *liveBlobs) catchUp() error {
	s, r := b.r.s, b.r
	s.mu.RLock()
	end, queue := s.end, s.queue
	s.mu.RUnlock()
	for _, p := range queue {
		for i := range p.records {
			markBlob(b.names, b.marks, p.records[i].recordHeader)
		}
	}
	r.end, r.w.end, r.w.n = end, end, 0
	if err := r.step(func() (*defect, error) { return nil, nil }); err != nil {
		return err
	}
	if err := r.markBlobs(b.pos, b.names, b.marks); err != nil {
		return err
	}
	b.pos = end
	return nil
}

// remove removes those of the blobs, given by their places in names, that are still not needed,
// and returns how many they were. keep is that of discard.
func (b *liveBlobs) remove(places []int, keep bool) (n int, err error) {
	if err := b.catchUp(); err != nil { // so that little is left to read while commits wait
		return 0, err
	}
	s := b.r.s
	if err := s.lockCommit(b.r.ctx); err != nil {
		return 0, err
	}
	defer func() { <-s.commit }()
	// After a failed fsync, the next open may find transactions that the log lacks now.
	if err := s.writable(); err != nil {
		return 0, err
	}
	if err := b.catchUp(); err != nil {
		return 0, err
	}
	for _, i := range places {
		if err := s.blobs.discard(b.names[i], b.marks[i], keep); err != nil {
			return n, s.ioError("pack: remove blob", err)
		}
		if !b.marks[i] {
			n++
		}
	}
	return n, nil
}
