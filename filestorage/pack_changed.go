package filestorage

// What has changed on the disk since it was written must not decide what is garbage: the objects
// that it referred to would go, in a mirror from the sound copies, too. The checksum of a transaction
// (sealed.go) tells (rule K8).
//
// Who finds the garbage looks at the checksums of all transactions, not only of those whose references
// it follows: where a record has lost its object id an older revision, with other references, seems
// to be the current one. One that is wrong keeps it from finding any.
//
// Who is told what is garbage copies what has changed as it is. A checksum that was wrong is wrong in the
// new file, too, else the next pack might go by it.

// verifyChecksum returns what is wrong with the transaction h, nil if its checksum is right or it has none.
// p.w is at h, and reads its records next.
func (p *packer) verifyChecksum(h txnHeader) (*defect, error) {
	w := &p.w
	if length := h.next() - h.pos; length > int64(len(w.buf)) {
		w = p.checksumWindow()
	} else if _, err := w.at(h.pos, int(length)); err != nil { // all of it at once
		return nil, p.s.ioError("read", err)
	}
	_, hasSum, right, err := w.verifyChecksum(h)
	if err != nil || !hasSum || right {
		return nil, p.s.readError(nil, err)
	}
	return &defect{pos: h.pos, tid: h.tid, reason: "transaction checksum mismatch, so garbage cannot be identified safely. " +
		`If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(p.s.path)}, nil
}

// checksumWindow returns the window for the checksums of what is not read from front to back.
func (p *packer) checksumWindow() *window {
	p.sums.r, p.sums.end = p.f, p.end
	return &p.sums
}

// recordMismatch notes the first transaction up to the pack time that has changed, if there is garbage to be found.
func (p *packer) recordMismatch(h txnHeader) (err error) {
	if p.gc && p.marks == nil && p.mismatch == nil {
		p.mismatch, err = p.verifyChecksum(h)
	}
	return err
}

// requireChecksum returns an error if the transaction h, after the pack time, has changed and is to tell what
// is garbage.
func (p *packer) requireChecksum(h txnHeader) error {
	if p.marks == nil || p.decided {
		return nil
	}
	bad, err := p.verifyChecksum(h)
	if bad != nil {
		return p.s.corrupt(bad)
	}
	return err
}

// sourceDamaged tells whether the transaction at pos, whose data another one repeats, has changed.
func (p *packer) sourceDamaged(pos int64) (bool, error) {
	if changed, known := p.damagedSources[pos]; known {
		return changed, nil
	}
	w := p.checksumWindow()
	h, bad, err := w.header(pos)
	changed := bad != nil
	if !changed && err == nil {
		var hasSum, right bool
		_, hasSum, right, err = w.verifyChecksum(h)
		changed = hasSum && !right
	}
	if err != nil {
		return false, p.s.ioError("read", err)
	}
	if p.damagedSources == nil {
		p.damagedSources = make(map[int64]bool)
	}
	p.damagedSources[pos] = changed
	return changed, nil
}
