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

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/internal/seal"
	"github.com/zeoraid/raidstorage/storage"
)

// Mending puts the data of a record right that has changed on the disk. The record is
// overwritten in place, so a crash may leave a part of it as it was and a part as it is
// to be. Therefore:
//
//  1. A note with the old and the new bytes is written as Data.fs.mending and synced,
//     with its name.
//  2. The bytes that differ are written and synced. If the transaction was as it had been written, so
//     that others have overruled its checksum, that is made void first.
//  3. The note is renamed to Data.fs.damaged0, or the next free number, and stays: it
//     is where the old bytes can be found. There are maxBackups of them at most; then
//     nothing is mended until somebody looks at the disk and removes them.
//
// A crash before the note is whole leaves the old record, one after step 2 the new one.
// In between the next open for writing finds the note: if each byte of the record is the
// old or the new one, as a crash leaves them, it writes the new ones again; else it was
// changed by others since, or cannot be read, and stays as it is. No note keeps a file
// from being opened: a record that stays damaged is one that a verification finds again.
// Python does not know the note: while Data.fs.mending is there, open the file with this
// package first.
//
// No other bytes of the file are written by this but those of that checksum, and never the index.

var _ storage.Mender = (*Storage)(nil)

const (
	journalSuffix = ".mending"
	damagedSuffix = ".damaged"
	// maxBackups is how many damaged records, and how many damaged blobs, are kept.
	maxBackups = 100
)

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
	case rec.size == 0:
		return "", &storage.InvalidError{Op: "repair record", Reason: "the record has no data of its own"}
	case rec.size != int64(len(damaged)):
		return "", &storage.InvalidError{Op: "repair record", Reason: "the stored record has a different length"}
	}
	if err := osfile.ReadFull(s.f.file, now, rec.data()); err != nil {
		return "", s.ioError("repair record: read", err)
	}
	if !bytes.Equal(now, damaged) {
		return "", &storage.InvalidError{Op: "repair record", Reason: "the record has changed since it was read"}
	}
	kept, err := s.nextBackupName()
	if err != nil {
		return "", err
	}
	if err := ctx.Err(); err != nil {
		return "", err
	}
	n := repairJournal{oid: oid, tid: tid, offset: rec.pos, damaged: damaged, good: good}
	if err := s.writeJournal(&n); err != nil {
		return "", s.ioError("repair record: write the repair journal", err)
	}
	err = s.patch(&n)
	if err == nil {
		err = s.archiveJournal(kept)
	}
	if err != nil { // the note tells the next open what to do
		s.fail("record repair failed", err)
		return "", s.ioError("repair record", err)
	}
	s.log.Warn("repaired a damaged record", "backend", s.path, "oid", oid, "tid", tid, "offset", rec.data(), "kept", kept)
	return kept, nil
}

// beginRepair makes sure that nothing else is written, or replaces the file, until end
// is called, and that Close waits for that.
func (s *Storage) beginRepair(ctx context.Context) (end func(), err error) {
	if err := s.enter(); err != nil {
		return nil, err
	}
	select {
	case s.packing <- struct{}{}:
	default:
		s.calls.Done()
		return nil, &storage.BusyError{Op: "repair", Holder: "pack", Since: time.Now()}
	}
	if err := s.lockDrained(ctx); err != nil {
		<-s.packing
		s.calls.Done()
		return nil, err
	}
	end = func() {
		<-s.commit
		<-s.packing
		s.calls.Done()
	}
	if err := s.writable(); err != nil {
		end()
		return nil, err
	}
	return end, nil
}

// findRecord finds the last record of oid in transaction tid by the log, not by the index.
func (s *Storage) findRecord(ctx context.Context, oid storage.OID, tid storage.TID) (recordHeader, error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return recordHeader{}, err
	}
	defer r.close()
	r.unmapped = true
	found, err := r.findRecord(oid, tid)
	if err == nil && found.pos == 0 {
		err = &storage.NotFoundError{OID: oid, Serial: tid}
	}
	return found, err
}

// patch does step 2, and reads back what it wrote.
func (s *Storage) patch(n *repairJournal) error {
	if err := s.voidChecksum(n); err != nil {
		return err
	}
	first, last := n.span()
	at := n.data() + int64(first)
	if _, err := s.f.WriteAt(n.good[first:last], at); err != nil {
		return err
	}
	if err := s.f.Sync(); err != nil {
		return err
	}
	got := make([]byte, len(n.good))
	if err := osfile.ReadFull(s.f.file, got, n.data()); err != nil {
		return fmt.Errorf("read back: %w", err)
	}
	if !bytes.Equal(got, n.good) {
		return errors.New("the data read back differs from the data written")
	}
	return nil
}

// voidChecksum makes the checksum of the transaction of the record void, unless it is right with the good data:
// a wrong one would have the next open take the transaction for torn.
func (s *Storage) voidChecksum(n *repairJournal) error {
	w := window{r: s.f.file, end: s.end}
	b, err := w.at(n.offset, recordHeaderLen)
	if err != nil {
		return err
	}
	h, bad, err := w.header(int64(binary.BigEndian.Uint64(b[24:])))
	if bad != nil || err != nil {
		return err
	}
	found, hasSum, err := w.footer(h)
	if !hasSum || err != nil {
		return err
	}
	if right, err := w.checksumMatchesWith(h, found, &storage.Record{OID: n.oid, Data: n.good}); right || err != nil {
		return err
	}
	s.mu.Lock()
	s.checksums.last = false // rule G1 of groupcommit.go
	s.mu.Unlock()
	if _, err := s.f.WriteAt(make([]byte, seal.PosLen), h.records()-seal.Len+seal.PosOffset); err != nil {
		return err
	}
	return s.f.Sync()
}

// writeJournal does step 1.
func (s *Storage) writeJournal(n *repairJournal) error {
	info, err := os.Stat(s.path)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(s.path+journalSuffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return err
	}
	if _, err = f.Write(n.bytes()); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = osfile.SyncParent(s.path)
	}
	if err != nil { // nothing was patched
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// checkNoJournal refuses to repair anything before the next open has tried again what a note of
// an earlier repair tells of.
func (s *Storage) checkNoJournal() error {
	path := s.path + journalSuffix
	info, err := os.Lstat(path)
	if err != nil {
		return nil // writeJournal tells, if it is not that there is none
	}
	return &storage.BusyError{Op: "repair record", Holder: "repair", Since: info.ModTime(), Reason: "reopen the storage to retry the unfinished repair recorded in " + path}
}

// nextBackupName returns where the next note is to be kept.
func (s *Storage) nextBackupName() (string, error) {
	for i := range maxBackups {
		kept := fmt.Sprintf("%s%s%d", s.path, damagedSuffix, i)
		if _, err := os.Lstat(kept); isMissing(err) {
			return kept, nil
		} else if err != nil {
			return "", s.ioError("repair record: choose a backup file name", err)
		}
	}
	return "", tooManyBackups(s.path + damagedSuffix + "0")
}

func tooManyBackups(path string) error {
	return &storage.InvalidError{Op: "repair", Reason: fmt.Sprintf("%d backups of damaged data exist, such as %s, so the disk may be failing; check the disk first, then move or delete the backups, which hold only the damaged data from before each repair and nothing that is in use", maxBackups, path)}
}

// archiveJournal does step 3.
func (s *Storage) archiveJournal(kept string) error {
	if err := os.Rename(s.path+journalSuffix, kept); err != nil {
		return err
	}
	return osfile.SyncParent(s.path)
}

// recoverJournal ends what a crash interrupted. Open calls it, with the file locked. What
// cannot be done is told, and stays as it is.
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
		free, err := s.nextBackupName()
		if err == nil {
			err = s.archiveJournal(free)
		}
		if err == nil {
			kept = free
		} else {
			outcome += fmt.Sprintf("; the repair journal was left in place (%v)", err)
		}
	}
	s.log.Warn("found a record repair interrupted by a crash", "backend", s.path, "oid", n.oid, "tid", n.tid, "kept", kept, "outcome", outcome)
}

// replayJournal writes a record again of which a part may be written, and tells what came
// of it, and whether the next open has to try again.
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

// readJournal reads the note that a crash left. It never returns nil.
func (s *Storage) readJournal() (*repairJournal, error) {
	none := &repairJournal{}
	info, err := os.Lstat(s.path + journalSuffix)
	if err != nil {
		return none, err
	}
	if !info.Mode().IsRegular() { // to open a pipe would wait for somebody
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

// How much of a note is done.
const (
	repairPartial = iota // or nothing
	repairDone
	repairSuperseded // the record is another one, or neither as it was nor as it is to be
)

func (s *Storage) repairState(n *repairJournal) (int, error) {
	end := n.data() + int64(len(n.good))
	if n.offset < magicLen+txnHeaderLen || n.offset > s.end || end > s.end {
		return repairSuperseded, nil
	}
	b := make([]byte, end-n.offset)
	if err := osfile.ReadFull(s.f.file, b, n.offset); err != nil {
		return 0, err
	}
	rec, bad := parseRecordHeader(b, n.offset, s.end)
	if bad != nil || rec.oid != n.oid || rec.tid != n.tid || rec.size != int64(len(n.good)) {
		return repairSuperseded, nil
	}
	now := b[recordHeaderLen:]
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

// repairJournal is what a record held and what it is to hold. Its file is readable for
// people: a few lines, an empty one, the damaged bytes, the good bytes, and a SHA-256 of
// all that.
type repairJournal struct {
	oid     storage.OID
	tid     storage.TID
	offset  int64 // of the record
	damaged []byte
	good    []byte
}

const (
	journalFormat = "A damaged record of a FileStorage. Its data of then and the data of now follow.\n" +
		"oid %016x\ntid %016x\noffset %d\nlength %d\nthen SHA-256 %x\nnow SHA-256 %x\n\n"
	maxJournalHeader = 1 << 10
)

func (n *repairJournal) data() int64 { return n.offset + recordHeaderLen }

// span returns where the bytes that differ begin and end.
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

// parseJournal reads what bytes wrote. It returns false unless all of it is there.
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
