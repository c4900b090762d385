package filestorage

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// A repair restores record data that has changed on disk. The record is overwritten in place, so a
// crash can leave a mixture of old and new bytes. A journal makes this safe:
//
//   1. The old and new bytes are written to the journal, Data.fs.mending. The journal and its
//      directory are fsynced.
//   2. The differing bytes are written and fsynced. If the transaction's checksum would not match the
//      new data, because the other replicas have outvoted it, the checksum is voided first.
//   3. The journal is renamed to Data.fs.damaged0, or the next free number, and remains as a backup
//      of the old bytes; see package setaside, which also limits their size.
//
// A crash before step 1 completes leaves the old record, and a crash after step 2 the new one. In
// between, the next open for writing finds the journal. If every byte of the record is either old
// or new, it writes the new bytes again. Otherwise the record has been modified since, or is
// unreadable, and is left alone. A journal never prevents an open, because verification finds a
// still damaged record again. Python ignores the journal, so while Data.fs.mending exists, the file
// must first be opened with this package.
//
// A repair writes nothing but the record's data and the checksum footer, and never the index.

var _ storage.Mender = (*Storage)(nil)

const journalSuffix = ".mending"

// CheckRecord reports whether record is well formed, that is, consists of two pickles. It
// implements [storage.Mender].
func (s *Storage) CheckRecord(record []byte) (whole bool, err error) {
	rest, err := pickleref.Check(record)
	return err == nil && rest == 0, err
}

// MendRecord repairs a damaged record in place and returns the path of a backup of the damaged
// data. It implements [storage.Mender].
func (s *Storage) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (string, error) {
	if len(good) == 0 || len(damaged) != len(good) || bytes.Equal(damaged, good) {
		return "", &storage.InvalidError{Op: "repair record", Reason: "the damaged and the correct data must differ and have the same length"}
	}
	end, err := s.beginRepair(ctx)
	if err != nil {
		return "", err
	}
	defer end()
	if err := s.checkNoJournal(); err != nil {
		return "", err
	}
	rec, err := s.findRecord(ctx, oid, tid)
	if err != nil {
		return "", err
	}
	now := make([]byte, len(damaged))
	switch {
	case rec.Size == 0:
		return "", &storage.InvalidError{Op: "repair record", Reason: "the record has no data of its own"}
	case rec.Size != int64(len(damaged)):
		return "", &storage.InvalidError{Op: "repair record", Reason: "the stored record has a different length"}
	}
	if err := osfile.ReadFull(s.f, now, rec.Data()); err != nil {
		return "", s.ioError("repair record: read", err)
	}
	if !bytes.Equal(now, damaged) {
		return "", &storage.InvalidError{Op: "repair record", Reason: "the record has changed since it was read"}
	}
	if err := s.setAside.Admit(int64(len(damaged) + len(good))); err != nil {
		return "", &storage.InvalidError{Op: "repair record", Reason: err.Error()}
	}
	if err := ctx.Err(); err != nil {
		return "", err
	}
	n := repairJournal{oid: oid, tid: tid, offset: rec.Pos, damaged: damaged, good: good}
	if err := s.writeJournal(&n); err != nil {
		return "", s.ioError("repair record: write the repair journal", err)
	}
	var kept string
	if err = s.patch(&n); err == nil {
		kept, err = s.setAside.KeepFile(s.path + journalSuffix)
	}
	if err != nil { // the next open replays the journal
		s.queue.Fail("record repair failed", err)
		return "", s.ioError("repair record", err)
	}
	s.log.Warn("repaired a damaged record", "backend", s.path, "oid", oid, "tid", tid, "offset", rec.Data(), "kept", kept)
	return kept, nil
}

// beginRepair excludes commits and packs, and makes Close wait, until end is called.
func (s *Storage) beginRepair(ctx context.Context) (end func(), err error) {
	if err := s.enter(); err != nil {
		return nil, err
	}
	select {
	case s.packs.lock <- struct{}{}:
	default:
		s.calls.Done()
		return nil, &storage.BusyError{Op: "repair", Holder: "pack", Since: time.Now()}
	}
	if err := s.queue.LockDrained(ctx); err != nil {
		<-s.packs.lock
		s.calls.Done()
		return nil, err
	}
	src, changes := s.f, s.f.Changes()
	end = func() {
		s.stamper.Renew() // the record cache may hold the damaged data (rule R8)
		s.queue.Unlock()
		if src.Changes() != changes && s.queue.Err() == nil {
			s.trySaveSums() // after a crash, the old ones would reject the repair
		}
		<-s.packs.lock
		s.calls.Done()
	}
	if err := s.writable(); err != nil {
		end()
		return nil, err
	}
	return end, nil
}

// findRecord returns the last record of oid in transaction tid, or a *storage.NotFoundError. It
// does not use the index.
func (s *Storage) findRecord(ctx context.Context, oid storage.OID, tid storage.TID) (datafs.RecordHeader, error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return datafs.RecordHeader{}, err
	}
	defer r.close()
	found, err := r.findRecord(oid, tid)
	if err == nil && found.Pos == 0 {
		err = &storage.NotFoundError{OID: oid, Serial: tid}
	}
	return found, err
}

// patch performs step 2 and verifies the result by reading it back.
func (s *Storage) patch(n *repairJournal) error {
	if err := s.voidChecksum(n); err != nil {
		return err
	}
	first, last := n.span()
	at := n.data() + int64(first)
	if err := s.f.Overwrite(n.good[first:last], at); err != nil {
		return err
	}
	if err := s.f.Sync(); err != nil {
		return err
	}
	got := make([]byte, len(n.good))
	if err := osfile.ReadFull(s.f, got, n.data()); err != nil {
		return fmt.Errorf("read back: %w", err)
	}
	if !bytes.Equal(got, n.good) {
		return errors.New("the data read back differs from the data written")
	}
	return nil
}

// voidChecksum voids the checksum of the record's transaction unless it matches the good data. A
// mismatch would make the next open treat the transaction as torn. But a mismatch that other records may
// have caused must stay.
func (s *Storage) voidChecksum(n *repairJournal) error {
	w := datafs.Window{File: s.f, End: s.end}
	b, err := w.At(n.offset, datafs.RecordHeaderLen)
	if err != nil {
		return err
	}
	h, bad, err := w.Header(int64(binary.BigEndian.Uint64(b[24:])))
	if bad != nil || err != nil {
		return err
	}
	found, hasSum, err := w.Footer(h)
	if !hasSum || err != nil {
		return err
	}
	if matches, err := w.ChecksumMatchesWith(h, found, &storage.Record{OID: n.oid, Data: n.good}); matches || err != nil {
		return err
	}
	hasOthers := h.End()-h.Records() > datafs.RecordLen(int64(len(n.good)))
	if matched, err := w.ChecksumMatchesWith(h, found, &storage.Record{OID: n.oid, Data: n.damaged}); !matched && hasOthers || err != nil {
		return err
	}
	return s.voidFooter(h)
}

func (s *Storage) voidFooter(h datafs.TxnHeader) error {
	s.queue.DistrustChecksum()
	if err := s.f.Overwrite(make([]byte, checksum.PosLen), h.Records()-checksum.Len+checksum.PosOffset); err != nil {
		return err
	}
	return s.f.Sync()
}

// writeJournal performs step 1.
func (s *Storage) writeJournal(n *repairJournal) error {
	info, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(s.path+journalSuffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return err
	}
	_, err = f.Write(n.bytes())
	return keepOrRemove(f, err) // nothing was patched yet
}

// checkNoJournal refuses a repair while the journal of an earlier one awaits the next open.
func (s *Storage) checkNoJournal() error {
	path := s.path + journalSuffix
	info, err := os.Lstat(path)
	if err != nil {
		return nil // writeJournal reports other errors
	}
	return &storage.BusyError{
		Op:     "repair record",
		Holder: "repair",
		Since:  info.ModTime(),
		Reason: "reopen the storage to retry the unfinished repair recorded in " + path,
	}
}

// recoverJournal completes a repair that a crash interrupted. Open calls it with the file locked.
// It logs the outcome, and leaves unchanged what it cannot repair.
func (s *Storage) recoverJournal() {
	n, err := s.readJournal()
	if isMissing(err) {
		return
	}
	outcome, kept, again := "", s.path+journalSuffix, false
	switch {
	case err != nil:
		outcome = "record left unchanged: the repair journal is unusable: " + err.Error()
	case s.readOnly:
		outcome = "the next open for writing completes the repair"
	default:
		outcome, again = s.replayJournal(n)
	}
	if !s.readOnly && !again {
		if moved, err := s.setAside.KeepFile(kept); err == nil {
			kept = moved
		} else {
			outcome += fmt.Sprintf("; the repair journal was left in place (%v)", err)
		}
	}
	s.log.Warn("found a record repair interrupted by a crash",
		"backend", s.path, "oid", n.oid, "tid", n.tid, "kept", kept, "outcome", outcome)
}

// replayJournal rewrites a partially repaired record. It describes the outcome and reports whether
// the next open must retry.
func (s *Storage) replayJournal(n *repairJournal) (outcome string, again bool) {
	state, err := s.repairState(n)
	if err == nil && state == repairPartial {
		err = s.patch(n)
	}
	switch {
	case err != nil:
		return "repair failed and will be retried at the next open: " + err.Error(), true
	case state == repairSuperseded:
		return "record left unchanged: it was modified after the repair began", false
	}
	return "repair completed", false
}

// readJournal reads the journal that a crash left. The result is not nil even after an error.
func (s *Storage) readJournal() (*repairJournal, error) {
	none := &repairJournal{}
	info, err := os.Lstat(s.path + journalSuffix)
	if err != nil {
		return none, err
	}
	if !info.Mode().IsRegular() { // opening a pipe would block
		return none, errors.New("not a regular file")
	}
	f, err := os.Open(s.path + journalSuffix)
	if err != nil {
		return none, err
	}
	defer f.Close()
	if info.Size() > maxJournalHeader+2*s.end {
		return none, errors.New("the journal is longer than the data file")
	}
	b, err := io.ReadAll(io.LimitReader(f, info.Size()))
	if err != nil {
		return none, err
	}
	if n, ok := parseJournal(b); ok {
		return n, nil
	}
	return none, errors.New("the journal is incomplete, so the repair had not written anything")
}

// States of a journaled record.
const (
	repairPartial = iota // partially repaired, or not at all
	repairDone
	repairSuperseded // a different record, or modified since the repair began
)

func (s *Storage) repairState(n *repairJournal) (int, error) {
	end := n.data() + int64(len(n.good))
	if n.offset < datafs.MagicLen+datafs.TxnHeaderLen || n.offset > s.end || end > s.end {
		return repairSuperseded, nil
	}
	b := make([]byte, end-n.offset)
	if err := osfile.ReadFull(s.f, b, n.offset); err != nil {
		return 0, err
	}
	rec, bad := datafs.ParseRecordHeader(b, n.offset, s.end)
	if bad != nil || rec.OID != n.oid || rec.TID != n.tid || rec.Size != int64(len(n.good)) {
		return repairSuperseded, nil
	}
	now := b[datafs.RecordHeaderLen:]
	if bytes.Equal(now, n.good) {
		return repairDone, nil
	}
	for i, c := range now {
		if c != n.good[i] && c != n.damaged[i] {
			return repairSuperseded, nil
		}
	}
	return repairPartial, nil
}

// repairJournal holds the old and new data of a record. Its file has a human-readable header, an
// empty line, the damaged bytes, the good bytes, and a SHA-256 of all of these.
type repairJournal struct {
	oid     storage.OID
	tid     storage.TID
	offset  int64 // position of the record
	damaged []byte
	good    []byte
}

const (
	journalFormat = "A damaged record of a FileStorage. Its data of then and the data of now follow.\n" +
		"oid %016x\ntid %016x\noffset %d\nlength %d\nthen SHA-256 %x\nnow SHA-256 %x\n\n"
	maxJournalHeader = 1 << 10
)

func (n *repairJournal) data() int64 { return n.offset + datafs.RecordHeaderLen }

// span returns the range that contains all differing bytes.
func (n *repairJournal) span() (first, last int) {
	for n.damaged[first] == n.good[first] {
		first++
	}
	last = len(n.good)
	for n.damaged[last-1] == n.good[last-1] {
		last--
	}
	return first, last
}

func (n *repairJournal) header() string {
	return fmt.Sprintf(journalFormat, uint64(n.oid), uint64(n.tid), n.offset, len(n.good), sha256.Sum256(n.damaged), sha256.Sum256(n.good))
}

func (n *repairJournal) bytes() []byte {
	b := append([]byte(n.header()), n.damaged...)
	b = append(b, n.good...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...)
}

// parseJournal decodes the output of bytes. It returns false unless the journal is complete.
func parseJournal(b []byte) (*repairJournal, bool) {
	if len(b) < sha256.Size {
		return nil, false
	}
	all, sum := b[:len(b)-sha256.Size], b[len(b)-sha256.Size:]
	if want := sha256.Sum256(all); !bytes.Equal(sum, want[:]) {
		return nil, false
	}
	end := bytes.Index(all[:min(len(all), maxJournalHeader)], []byte("\n\n"))
	if end < 0 {
		return nil, false
	}
	head, rest := all[:end+2], all[end+2:]
	var oid, tid uint64
	var length int
	var then, now []byte
	n := &repairJournal{}
	if _, err := fmt.Sscanf(string(head), journalFormat, &oid, &tid, &n.offset, &length, &then, &now); err != nil {
		return nil, false
	}
	if length < 1 || len(rest)%2 != 0 || len(rest)/2 != length {
		return nil, false
	}
	n.oid, n.tid = storage.OID(oid), storage.TID(tid)
	n.damaged, n.good = rest[:length], rest[length:]
	return n, n.header() == string(head)
}
