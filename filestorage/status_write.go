package filestorage

import "github.com/zeoraid/raidstorage/internal/disk/osfile"

// The data of a copied transaction is often on disk before its status is written: it is packed (rule
// G1), or the sync of its blobs has covered it (rule G9). Single statuses would then dirty scattered
// pages, at one disk request per transaction. A run of small deferred transactions is therefore rewritten
// as a whole (rule N3). Only the statuses change, so a torn write has the outcomes of rule G2.
const (
	minStatusRun      = 8
	maxStatusRunBytes = 1 << 20
)

// writeStatuses writes the statuses of a round's transactions.
func (s *Storage) writeStatuses(batch []*pending) error {
	for len(batch) > 0 {
		run := batch[:statusRun(batch)]
		batch = batch[len(run):]
		if len(run) >= minStatusRun {
			if err := s.rewriteRun(run); err == nil {
				continue
			} else if !osfile.IsFull(err) { // with copy-on-write, single statuses need less space
				return err
			}
		}
		for _, p := range run {
			if err := s.writeStatus(p.pos, p.status); err != nil {
				return err
			}
		}
	}
	return nil
}

// statusRun returns how many transactions at the front of batch can get their statuses in one write.
func statusRun(batch []*pending) int {
	n := 1
	for ; n < len(batch) && batch[n].pos-batch[0].pos < maxStatusRunBytes; n++ {
		if between := batch[n-1]; !between.published || !between.checksummed || between.next-between.pos > maxWindowGap {
			break
		}
	}
	return n
}

// rewriteRun rewrites the bytes from the first status of run through the last.
func (s *Storage) rewriteRun(run []*pending) error {
	whole, ok := s.statusBuffers.Get().(*[maxStatusRunBytes]byte)
	if !ok {
		whole = new([maxStatusRunBytes]byte)
	}
	defer s.statusBuffers.Put(whole)
	first := run[0].pos
	buf := whole[:run[len(run)-1].pos-first+1]
	if err := osfile.ReadFull(s.f, buf, first+statusOffset); err != nil {
		return err
	}
	for _, p := range run {
		buf[p.pos-first] = byte(p.status)
	}
	_, err := s.f.WriteAt(buf, first+statusOffset)
	return err
}
