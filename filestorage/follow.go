package filestorage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"reflect"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// follower is the state of a read-only storage that follows another process.
type follower struct {
	subscribers subscribers
	lock        chan struct{} // held by Follow; guards undecidedAt
	undecidedAt int64         // the file's size when Follow last stopped at a voted transaction
}

// Follow updates a read-only storage with the transactions that another process, Go or Python,
// has committed since [Open] or the previous Follow, and notifies subscribers of them. It
// reads only the new transactions. An incomplete or unfinished transaction is left for the
// next call.
//
// If a pack has replaced the file, or the file was truncated, Follow reloads the storage as
// Open does. Readers and iterators that are using the old file finish on that file.
//
// Follow returns a [*storage.InvalidError] if the storage is not read-only. After a
// [*storage.CorruptError] the storage is unchanged.
func (s *Storage) Follow(ctx context.Context) error { return s.follow(ctx, false) }

// follow implements Follow. With pathOptional, it continues in the open file if s.path leads to no file.
func (s *Storage) follow(ctx context.Context, pathOptional bool) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if !s.readOnly {
		return &storage.InvalidError{Op: "follow", Reason: "the storage is open for writing, so no other process can commit to it"}
	}
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	select {
	case s.follower.lock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	case <-s.closing:
		return storage.ErrClosed
	}
	defer func() { <-s.follower.lock }()
	before := s.last // only Follow changes it
	err := s.catchUp(ctx, pathOptional)
	// The writer runs concurrently, so apparent damage may be a transaction that was finished or aborted
	// while it was being read. Python's pack leaves the path unused between two renames.
	for n := 0; n < followAttempts && (isCorrupt(err) || errors.Is(err, io.ErrUnexpectedEOF) || isMissing(err)); n++ {
		if err := backoff.Sleep(ctx, time.Duration(n)*time.Millisecond); err != nil {
			return err
		}
		err = s.catchUp(ctx, pathOptional)
	}
	if err != nil {
		return err
	}
	return s.notify(ctx, before)
}

const followAttempts = 8

// describeHead prepares the result of LastTID for a snapshot, a feed or a copy.
func (s *Storage) describeHead(ctx context.Context, head *loadhint.Head) error {
	if s.readOnly {
		// The open file stays readable if it is renamed or removed, or the process changes its directory or user.
		if err := s.follow(ctx, true); err != nil {
			return err
		}
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	head.Watch(&s.breaks)
	head.Packed = uint64(s.packed.through)
	if !s.readOnly { // otherwise only a poll finds commits
		head.Listen(&s.changes)
		head.Announced = uint64(s.last)
	}
	return nil
}

func isCorrupt(err error) bool {
	_, ok := errors.AsType[*storage.CorruptError](err)
	return ok
}

// catchUp reads the appended transactions. The caller holds s.follower.lock.
func (s *Storage) catchUp(ctx context.Context, pathOptional bool) error {
	here, err := s.f.Stat()
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return s.ioError("follow", err)
	}
	there, err := os.Stat(s.path)
	unreachable := isMissing(err) || errors.Is(err, fs.ErrPermission)
	// Python commits nothing between the renames of a pack.
	betweenRenames := isMissing(err) && osfile.Exists(s.path+packSuffix) && osfile.Exists(s.path+oldSuffix)
	if pathOptional && unreachable || betweenRenames {
		there, err = here, nil
	}
	if err != nil {
		return s.ioError("follow", err)
	}
	same, err := s.endsAsBefore(here.Size())
	if err == nil && same {
		err = s.readAppended(ctx, here.Size())
	}
	switch {
	case !os.SameFile(here, there): // the old file was read only to show what a pack has removed
		return s.reload(ctx, false)
	case err == nil && !same:
		return s.reload(ctx, true)
	}
	return err
}

// readAppended reads the finished transactions in the first size bytes.
func (s *Storage) readAppended(ctx context.Context, size int64) error {
	if size <= s.end || size == s.follower.undecidedAt && s.nextIsUndecided() {
		return nil
	}
	sc := &scanner{s: s, index: oidindex.New(), last: s.last, order: s.f.orderAfter(s.last), w: datafs.Window{File: s.f, End: size}}
	end, _, err := sc.scan(ctx, s.end)
	if err == nil && s.end == datafs.MagicLen && end > datafs.MagicLen {
		err = s.readMagic("follow") // the first transaction sets the magic
	} else if err == nil && s.Python2() {
		err = s.readMagic("follow") // zodbupdate changes it in place
	}
	if err != nil {
		return err
	}
	s.f.setOrder(sc.order)
	s.f.addFinished(sc.finished)
	sc.index.Sort()
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := range sc.index.From(0) {
		s.index.Set(e.OID, e.Pos)
	}
	s.end = end
	s.last = sc.last
	s.highestOID = s.index.HighestGiven()
	s.follower.undecidedAt = size
	return nil
}

// nextIsUndecided reports whether a voted transaction follows the ones that were read. It saves a feed
// from scanning a large one at each poll.
func (s *Storage) nextIsUndecided() bool {
	var b [datafs.StatusOffset + 1]byte
	return osfile.ReadFull(s.f, b[:], s.end) == nil && datafs.IsUndecided(b[:])
}

// endsAsBefore reports whether the last transaction that was read is still in place.
func (s *Storage) endsAsBefore(size int64) (bool, error) {
	if s.end == datafs.MagicLen || size < s.end {
		return s.end == datafs.MagicLen, nil
	}
	w := &datafs.Window{File: s.f.Raw(), End: s.end, Backward: true} // the sums do not apply after a truncation
	h, bad, err := w.Before(s.end)
	if err != nil {
		return false, s.ioError("follow", err)
	}
	return bad == nil && h.TID == s.last, nil
}

// reload reopens the file at s.path. If cut is set, it is the same file after a truncation, so
// concurrent readers must retry.
func (s *Storage) reload(ctx context.Context, cut bool) error {
	if err := checkNotInstalling(s.path); err != nil {
		return err
	}
	next := newStorage(s.path, Options{ReadOnly: true, Clock: s.clock, Logger: s.log}, s.data)
	next.peers = s.peers
	if err := next.openFile(ctx, Options{ReadOnly: true}, nil); err != nil {
		if next.f != nil {
			err = errors.Join(err, next.f.Retire())
		}
		return err
	}
	s.checkReads(next.f)
	s.log.Info("data file was replaced or truncated; reloading it", "backend", s.path, "tid", next.last)
	var through storage.TID
	if !cut {
		through = s.packedInto(ctx, next)
	}
	s.data.SetCurrent(next.f.File)
	s.replace(next.f, func() {
		s.packed.through, s.follower.undecidedAt = through, 0
		s.breaks.Add(1)
		s.index = next.index
		s.end = next.end
		s.last = next.last
		s.highestOID = next.index.HighestGiven()
		if cut {
			s.truncations.Add(1)
		}
		s.python2.Store(next.python2.Load())
	})
	return nil
}

// packedInto returns the last transaction of s that a pack has reached, if next is the result of that pack.
// It returns 0 if next may be a restored backup instead, or cannot be compared.
//
// The transactions in question are those between the packed part of next and its first unpacked one. A
// pack has removed them if s has that one too, or if they have left no object in either file.
func (s *Storage) packedInto(ctx context.Context, next *Storage) storage.TID {
	through, err := compare.PackHorizon(ctx, next)
	first, _, firstErr := compare.FirstFrom(ctx, next, through+1, storage.MaxTID)
	common, _, commonErr := compare.FirstFrom(ctx, s, first, first)
	if errors.Join(err, firstErr, commonErr) != nil || first != 0 && first <= s.packed.through {
		return 0
	}
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), through+1, storage.MaxTID) {
		if err != nil || first != 0 && txn.TID > first {
			return 0
		}
		if txn.TID == first {
			break
		}
		through = txn.TID
		if common != 0 {
			continue
		}
		for rec, err := range txn.Records {
			if err != nil || !s.lacks(ctx, rec.OID, s.last+1) || !next.lacks(ctx, rec.OID, s.last+1) {
				return 0
			}
		}
	}
	return max(through, s.packed.through)
}

// lacks reports whether oid is known not to exist before a tid.
func (s *Storage) lacks(ctx context.Context, oid storage.OID, before storage.TID) bool {
	_, err := s.LoadBefore(ctx, oid, before)
	return errtype.Is[*storage.NotFoundError](err)
}

// notify calls the subscribers for each transaction later than after. The caller holds s.follower.lock,
// which keeps the notifications in order.
func (s *Storage) notify(ctx context.Context, after storage.TID) error {
	if s.last <= after || s.follower.subscribers.empty() {
		return nil
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	pos, err := r.find(after + 1)
	for err == nil && pos < r.end {
		var h datafs.TxnHeader
		if h, err = r.header(pos); err != nil {
			break
		}
		var records []datafs.RecordHeader
		if records, err = r.lastRecords(pos); err != nil {
			break
		}
		pos = h.Next()
		if h.Status == datafs.StatusUndone {
			continue
		}
		inv := storage.Invalidation{TID: h.TID, OIDs: make([]storage.OID, len(records))}
		for i := range records {
			inv.OIDs[i] = records[i].OID
		}
		s.follower.subscribers.call(inv)
	}
	return err
}

// Subscribe registers notify, which [Storage.Follow] calls for commits by other processes. It
// implements [storage.Notifier] for a read-only storage. No other process can change a
// storage that is open for writing.
func (s *Storage) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	return s.follower.subscribers.add(notify)
}

// Supports reports whether the storage provides an optional interface. It implements
// [storage.Wrapper]. Only a read-only storage is a [storage.Notifier], and only a
// storage with a BlobDir is a [storage.BlobLoader].
func (s *Storage) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[storage.Notifier]():
		return s.readOnly
	case reflect.TypeFor[storage.BlobLoader](), reflect.TypeFor[storage.BlobTaker]():
		return s.blobs != nil
	}
	return true
}

// subscribers holds the callbacks that Follow notifies.
type subscribers struct {
	mu   sync.Mutex // held during the calls, so that cancel can wait for them
	next int
	all  map[int]func(storage.Invalidation)
}

func (b *subscribers) add(notify func(storage.Invalidation)) (cancel func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.all == nil {
		b.all = make(map[int]func(storage.Invalidation))
	}
	id := b.next
	b.next++
	b.all[id] = notify
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.all, id)
	}
}

func (b *subscribers) empty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.all) == 0
}

func (b *subscribers) call(inv storage.Invalidation) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, notify := range b.all {
		notify(inv)
	}
}
