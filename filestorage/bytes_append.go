package filestorage

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// A byte copy appends to the log itself, so an interruption leaves a prefix, as that of any resync does. It
// commits runs of transactions (rule V18):
//
//  1. Write the run. Its first transaction has the status 'c', and so has a header after its end.
//  2. Make the run, its blobs and the journal durable.
//  3. Write the first status. The next fsync commits the run.
//
// Whatever a crash can tear therefore follows a durable 'c', at which Python stops reading. So does Open if
// the journal lists it, although finished transactions follow. The journal also lists the pieces with their
// checksums, from which Open restores the block sums that were not saved.
const fillJournalSuffix = ".filling"

// A run ends at one of these sizes. One is written while the previous one is synced.
const (
	runBytes     = vfs.SyncEvery / 2
	runBlobBytes = 32 << 20
	// A commit to the same device waits for a run, so runs are short where that costs little: without blobs, and on a
	// disk that can sync within quickSync. The first fill of a site, whose data has only one copy, always has long ones.
	shortRunBytes = 512 << 10
	quickSync     = 3 * time.Millisecond
	// While the previous run is being synced, a short one grows to what the disk syncs in shortRunTime. The copy would
	// otherwise spend most of its time on the latency of a disk that has become busy.
	shortRunTime = 10 * time.Millisecond
)

// journaledPiece is an entry of the journal. One that has only a position is a fence: a 'c' of step 1.
type journaledPiece struct {
	Pos       int64
	Size, Sum uint32
	Complete  bool // a transaction ends with it
}

// copiedRun holds transactions that are written but not published.
type copiedRun struct {
	txns    []*commitqueue.Txn
	entries []oidindex.Entry // memory for their records
	highest storage.OID
}

// byteWriter is the state of AppendBytes.
type byteWriter struct {
	s       *Storage
	ctx     context.Context
	journal vfs.File // nil before the first piece
	entries io.Writer

	tail      commitqueue.Position // of the complete transactions
	written   int64
	fence     int64             // position of the latest 'c'
	status    storage.TxnStatus // that replaces it
	synced    int64             // written, at the start of the latest round
	blobBytes int64             // staged since then
	staged    map[blobstore.Name]*blobstore.Staged
	run       copiedRun

	isFirstFill  bool
	syncsQuickly atomic.Bool
	syncing      atomic.Bool  // whether a round is running
	syncable     atomic.Int64 // bytes in shortRunTime, at the rate of the latest round

	round   sync.WaitGroup // guards the fields below
	decided copiedRun      // has its status
	spare   copiedRun      // is published
	failure error
}

// AppendBytes implements native.ByteCopier.
func (c byteCopier) AppendBytes(ctx context.Context, pieces iter.Seq[native.Piece]) (last storage.TID, err error) {
	s := c.s
	if err := s.enter(); err != nil {
		return 0, err
	}
	defer s.calls.Done()
	if err := s.queue.LockDrained(ctx); err != nil {
		return 0, err
	}
	defer s.queue.Unlock()
	defer s.blobs.FollowDeferred(ctx)()
	w := &byteWriter{s: s, ctx: ctx, tail: s.queue.Tail().Position, staged: make(map[blobstore.Name]*blobstore.Staged)}
	w.written, w.synced = w.tail.End, w.tail.End
	defer func() { err = cmp.Or(err, w.end()) }()
	for p := range pieces {
		switch err = cmp.Or(ctx.Err(), s.writable()); {
		case err != nil:
		case p.Record == nil:
			err = w.append(p)
		case p.Record.OpenBlob != nil && s.blobs == nil:
			err = &storage.UnsupportedError{Storage: s.path, Capability: "BlobTxn"}
		case p.Record.OpenBlob != nil:
			err = w.stageBlob(p.Record)
		}
		if err != nil {
			return 0, err
		}
		deadline.Report(ctx)
		runtime.Gosched() // with few processors, each step of a commit would otherwise wait for a preemption
	}
	return w.tail.TID, nil
}

// begin makes the journal and the first 'c' durable.
func (w *byteWriter) begin(python2 bool) (err error) {
	s := w.s
	if err := s.checkFileIntact(); err != nil {
		return err
	}
	if err := s.completePostponed(); err != nil {
		return err
	}
	if w.written == datafs.MagicLen {
		if err := s.f.Overwrite([]byte(datafs.MagicFor(python2)), 0); err != nil {
			return s.ioError("copy", err)
		}
		s.python2.Store(python2)
		s.f.AdoptMagic()
	}
	if s.saver.Saved() == 0 { // the index of a deleted file would match the copy, and lead Open past a 'c'
		if err := vfs.RemoveIfExists(s.data.FS, s.path+indexsaver.Suffix); err != nil {
			return s.ioError("copy", err)
		}
	}
	w.isFirstFill = s.f.Coverage().UncomparedImport
	s.trySaveSums() // the journal continues them
	if w.journal, err = s.data.FS.Create(s.path + fillJournalSuffix); err != nil {
		return s.ioError("copy", err)
	}
	w.entries = io.NewOffsetWriter(w.journal, 0)
	s.filling.Store(true)
	if err := cmp.Or(s.data.FS.SyncDir(s.path), w.writeFence()); err != nil {
		return s.ioError("copy", err)
	}
	w.commit(copiedRun{})
	return w.failure
}

func (w *byteWriter) writeFence() error {
	if err := binary.Write(w.entries, binary.BigEndian, journaledPiece{Pos: w.tail.End}); err != nil {
		return err
	}
	w.fence = w.tail.End
	return w.s.f.WriteAhead(datafs.AppendTxnHeader(nil, datafs.StatusCheckpoint, 0, &storage.Meta{}), w.fence)
}

// stageBlob receives the blob of rec, unless it is lost (rule V9).
func (w *byteWriter) stageBlob(rec *storage.Record) error {
	name := blobstore.Name{OID: rec.OID, TID: rec.TID}
	if w.staged[name] != nil { // a transaction can have several records of an object
		return nil
	}
	blob, err := rec.OpenBlob(heal.ForCopy(w.ctx))
	if errtype.Is[*storage.NotFoundError](err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("open the blob of object %v: %w", rec.OID, err)
	}
	defer blob.Close() // only read
	w.s.blobs.ListOrphans(rec.OID)
	u := blobstore.Upload{Op: "restore", OID: rec.OID, Restored: rec.TID, Deferred: true}
	return w.s.blobs.Stage(w.ctx, u, deadline.ProgressReader(w.ctx, blob), func(staged *blobstore.Staged) error {
		w.staged[name] = staged
		w.blobBytes += staged.Weight()
		return nil
	})
}

// append writes the bytes of p.
func (w *byteWriter) append(p native.Piece) (err error) {
	s, starts := w.s, p.Pos == w.tail.End
	switch {
	case p.Pos != w.written: // rule V7
		return fmt.Errorf("resync target ends at offset %d, expected %d: another process is writing to it", w.written, p.Pos)
	case datafs.AddSum(0, p.Data) != p.Sum || starts && len(p.Data) < datafs.MinTxnLen:
		return fmt.Errorf("copy to %s: the bytes for offset %d were damaged in transit", s.path, p.Pos)
	case w.journal == nil:
		err = w.begin(p.Python2)
	case starts && p.Last == 0, w.isRunFull(): // a large transaction begins a run
		err = w.startRound()
	}
	if err != nil {
		return err
	}
	if p.Pos == w.fence {
		w.status = storage.TxnStatus(p.Data[datafs.StatusOffset])
	}
	if err = s.f.AppendCopied(p.Data, p.Pos, p.Pos == w.fence); err == nil {
		err = binary.Write(w.entries, binary.BigEndian, journaledPiece{p.Pos, uint32(len(p.Data)), p.Sum, p.Last != 0})
	}
	if err != nil {
		return s.ioError("write", err)
	}
	w.written += int64(len(p.Data))
	if p.Last == 0 {
		return nil
	}
	from := datafs.Window{File: s.f.Raw(), End: w.written}
	if starts {
		from.Adopt(p.Data, p.Pos)
	}
	return w.index(&from)
}

// index adds the transactions that a piece has completed to the run, or none of them.
func (w *byteWriter) index(from *datafs.Window) error {
	run, tail := w.run, w.tail
	var rec datafs.RecordHeader
	for tail.End < w.written {
		h, bad, err := from.Header(tail.End)
		if bad != nil || err != nil {
			return w.s.readError(bad, err)
		}
		if h.TID <= tail.TID {
			return &storage.TIDOrderError{TID: h.TID, Last: tail.TID}
		}
		first := len(run.entries)
		for pos := h.Records(); pos < h.End(); pos = rec.Next() {
			if bad, err := from.ReadRecord(&rec, pos, &h); bad != nil || err != nil {
				return w.s.readError(bad, err)
			}
			if err := w.removeOrphan(from, &rec); err != nil {
				return err
			}
			run.entries = append(run.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
			if rec.OID <= storage.MaxGivenOID {
				run.highest = max(run.highest, rec.OID)
			}
			if len(run.entries)%batchRecords == 0 && from.Start() > h.Pos { // a large transaction is read from the file
				deadline.Report(w.ctx)
			}
		}
		if h.Pos == w.fence {
			h.Status = w.status
		}
		place := logfile.Txn{Pos: h.Pos, End: h.Next(), Status: h.Status}
		run.txns = append(run.txns, &commitqueue.Txn{Txn: place, TID: h.TID, Records: run.entries[first:]})
		tail = commitqueue.Position{End: h.Next(), TID: h.TID}
	}
	for name, blob := range w.staged {
		if _, err := w.s.blobs.Install(w.ctx, blob, name, true); err != nil {
			return err
		}
		w.s.blobs.Finish([]*blobstore.Staged{blob})
		delete(w.staged, name)
	}
	w.run, w.tail = run, tail
	return nil
}

// removeOrphan keeps a file that an uncommitted transaction has left from becoming the blob of rec.
func (w *byteWriter) removeOrphan(from *datafs.Window, rec *datafs.RecordHeader) error {
	blobs, name := w.s.blobs, blobstore.Name{OID: rec.OID, TID: rec.TID}
	if blobs == nil || blobs.HasNoOrphan(rec.OID) || w.staged[name] != nil {
		return nil
	}
	return blobs.RemoveOrphan(name, func() (bool, error) {
		data, err := from.At(rec.Data(), int(min(rec.Size, datafs.MaxBlobRecord)))
		return rec.Back != 0 || pickleref.IsBlob(data) || pickleref.MayBeEncodedBlob(data), err
	})
}

func (w *byteWriter) isRunFull() bool {
	size, isShort := w.written-w.synced, w.blobBytes == 0 && !w.isFirstFill && w.syncsQuickly.Load()
	mayGrow := size < shortRunBytes || w.syncing.Load() && size < w.syncable.Load()
	return size >= runBytes || w.blobBytes >= runBlobBytes || isShort && !mayGrow
}

// startRound ends the run, and commits it in the background.
func (w *byteWriter) startRound() error {
	w.round.Wait()
	if w.failure != nil {
		return w.failure
	}
	run := w.run
	if len(run.txns) > 0 {
		if err := w.writeFence(); err != nil {
			return w.s.ioError("write", err)
		}
	}
	w.run, w.spare = copiedRun{txns: w.spare.txns[:0], entries: w.spare.entries[:0]}, copiedRun{}
	size, began := w.written-w.synced, time.Now()
	w.synced, w.blobBytes = w.written, 0
	w.syncing.Store(true)
	w.round.Go(func() {
		w.commit(run)
		w.syncable.Store(size * int64(shortRunTime) / max(int64(time.Since(began)), 1))
		w.syncing.Store(false)
	})
	return nil
}

// commit makes one fsync, after which it decides run, and publishes the previous one.
func (w *byteWriter) commit(run copiedRun) {
	s := w.s
	if w.failure != nil {
		return
	}
	err := s.blobs.SyncDeferred() // rule G9
	if err == nil && s.sync {
		began := time.Now()
		err = w.syncWithJournal()
		if time.Since(began) < quickSync {
			w.syncsQuickly.Store(true)
		}
	}
	if err == nil && len(run.txns) > 0 {
		err = s.f.Finish([]logfile.Txn{run.txns[0].Txn}, false)
	}
	if err != nil {
		w.fail(err)
		return
	}
	if txns := w.decided.txns; len(txns) > 0 {
		s.mu.Lock()
		s.highestOID = max(s.highestOID, w.decided.highest)
		s.mu.Unlock()
		s.f.Commit(txns[len(txns)-1].End, txns[len(txns)-1].TID)
		s.publish(txns)
	}
	w.spare, w.decided = w.decided, run
	deadline.Report(w.ctx)
}

// syncWithJournal syncs both files at once, so that the journal adds no wait.
func (w *byteWriter) syncWithJournal() error {
	journal := make(chan error, 1)
	go func() { journal <- w.journal.Sync() }()
	err := w.s.f.SyncAsync()
	return cmp.Or(err, <-journal)
}

// fail makes the storage read-only, because the page cache and the disk may differ (rule G4).
func (w *byteWriter) fail(err error) {
	w.failure = w.s.ioError("copy", err)
	w.s.queue.Fail("committing copied transactions failed", w.failure)
}

// end commits the complete transactions, and removes the rest.
func (w *byteWriter) end() error {
	s := w.s
	s.blobs.Drop(w.ctx, slices.Collect(maps.Values(w.staged)))
	if w.journal == nil {
		return nil
	}
	w.round.Wait()
	if err := s.f.Truncate(w.tail.End); err != nil {
		w.fail(err)
	}
	w.commit(w.run)
	s.filling.Store(false) // the index is due with the last run
	w.commit(copiedRun{})
	_ = w.journal.Close() // Open checks its entries
	s.resetQueue(s.end)
	if w.failure != nil {
		return errors.Join(w.failure, s.f.Truncate(s.end))
	}
	return s.removeFillJournal()
}

// isFence reports whether a running or interrupted byte copy has written the 'c' at pos of the file at path.
// That a journal exists is not enough, because an operator may have replaced the file.
func isFence(path string, pos int64) (bool, error) {
	journal, err := os.ReadFile(path + fillJournalSuffix)
	if err != nil {
		if isMissing(err) || !osfile.Exists(path+fillJournalSuffix) {
			err = nil
		}
		return false, err
	}
	fence, err := binary.Append(nil, binary.BigEndian, journaledPiece{Pos: pos})
	if err != nil {
		return false, err
	}
	for entry := range slices.Chunk(journal, len(fence)) {
		if slices.Equal(entry, fence) {
			return true, nil
		}
	}
	return false, nil
}

// removeFillJournal ends a byte copy whose unfinished part is durably truncated.
func (s *Storage) removeFillJournal() error {
	if s.readOnly || !osfile.Exists(s.path+fillJournalSuffix) {
		return nil
	}
	if s.queue.MustRollBack() {
		s.voter.fillJournalLeft = true
		return nil
	}
	s.trySaveSums()
	if err := cmp.Or(s.data.FS.Remove(s.path+fillJournalSuffix), s.data.FS.SyncDir(s.path)); err != nil {
		return s.ioError("copy", err)
	}
	return nil
}

// adoptFilled extends the sums, which end at summed, to the pieces that match the journal. It returns the end
// of the last transaction among them.
func (s *Storage) adoptFilled(ctx context.Context, summed int64) int64 {
	if s.readOnly {
		return summed
	}
	f, err := os.Open(s.path + fillJournalSuffix)
	if err != nil {
		return summed
	}
	defer f.Close() // only read
	var p journaledPiece
	buf, complete := make([]byte, native.MaxPiece), summed
	for r := bufio.NewReader(f); binary.Read(r, binary.BigEndian, &p) == nil; storage.StillOpening(ctx) {
		end := p.Pos + int64(p.Size)
		if end <= summed {
			continue
		}
		follows := p.Pos <= summed && end <= s.end && p.Size <= native.MaxPiece
		matches := follows && osfile.ReadFull(s.f.Raw(), buf[:p.Size], p.Pos) == nil && datafs.AddSum(0, buf[:p.Size]) == p.Sum
		if !matches || s.f.Adopt(ctx, summed, end) != nil {
			break
		}
		summed = end
		if p.Complete {
			complete = end
		}
	}
	return complete
}
