package logfile

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Every read of a block that has a sum is checked, once [File.Check] was called (rule Q2). After a
// mismatch or EIO, the reader itself has the block rebuilt, and writes it back (writeback.go).

// Rebuilder supplies the contents of damaged blocks.
type Rebuilder interface {
	// Rebuild looks for bytes that fit d. It returns them with the outcome [heal.Repaired], or nil with another
	// outcome. An empty outcome means that d.Data is right, and the sum outdated. An error decides nothing.
	Rebuild(ctx context.Context, d *Damage) ([]byte, heal.Fault, error)
	// Report receives the result for each read of a damaged block.
	Report(heal.Fault)
	// TIDAt returns a transaction that has bytes in the block at off, or 0.
	TIDAt(ctx context.Context, off int64) storage.TID
	// Keep durably stores blocks that are about to be overwritten, and returns where.
	Keep([]setaside.Block) (string, error)
}

// Damage is a block that fails its sum or cannot be read.
type Damage struct {
	Offset     int64
	Data       []byte // as read, or zeros
	Unreadable bool
	// Evident, which Rebuild sets, means that the damage shows without the block's sum.
	Evident bool
	// Before reads the part of the file that precedes the block, and repairs it if necessary.
	Before io.ReaderAt

	sum blockSum
}

// Fits reports whether b satisfies the block's sum.
func (d *Damage) Fits(b []byte) bool { return d.sum.matches(d.Offset, b) }

const (
	// maxCheckedRead bounds the buffer of a checked read.
	maxCheckedRead = 1 << 20
	// maxNestedRepairs bounds the earlier blocks that one repair repairs first.
	maxNestedRepairs = 1024
	// retryDelay is how long the outcome of a failed repair holds. That of a lost block holds at most
	// lostRetryFactor times as long as the attempt took.
	retryDelay      = 10 * time.Second
	lostRetryFactor = 10
	// waitReportInterval is how often a reader reports progress while it waits for the repair of another.
	waitReportInterval = 100 * time.Millisecond
	// maxUnrepaired bounds checker.unrepaired.
	maxUnrepaired = 1 << 16
)

// checker is the state of a file's checked reads. repairing is acquired before changing.
type checker struct {
	rebuilder Rebuilder // nil if reads are not checked
	buffers   pool.Of[[]byte]
	damaged   atomic.Uint64   // see DamagedReads
	weak      vfs.Weak[int64] // by offset

	repairing  chan struct{}     // lock held during a repair; guards unrepaired and writeBacks
	unrepaired map[int64]attempt // by offset
	writeBacks

	changing chan struct{} // lock held while committed bytes or their sums change
	changes  atomic.Uint64 // counts the truncations and overwrites
	changed  atomic.Uint64 // counts those that have ended
}

// attempt is a repair that has failed.
type attempt struct {
	heal.Fault
	ended, until time.Time
	changes      uint64
}

// Check makes all reads check their blocks, or none if r is nil. No read may be running.
func (f *File) Check(r Rebuilder) {
	f.rebuilder = r
	clear(f.unrepaired)
}

// Changes counts the truncations and overwrites of committed bytes.
func (f *File) Changes() uint64 { return f.changes.Load() }

// Checks reports whether reads are checked.
func (f *File) Checks() bool { return f.rebuilder != nil }

// HasReturnedDamage reports whether a read has returned bytes that fail their sum, because no copy was intact.
func (f *File) HasReturnedDamage() bool { return f.DamagedReads() > 0 }

// DamagedReads counts the blocks that reads have returned although they fail their sums.
func (f *File) DamagedReads() uint64 { return f.damaged.Load() }

// access is a way to read the file without a check.
type access func(f *File, ctx context.Context, b []byte, off int64) (int, error)

// readChecked fills b through read. After an error, it returns the bytes that precede the failed block.
// depth is the number of repairs that this read is part of.
func (f *File) readChecked(ctx context.Context, read access, b []byte, off int64, depth int) (n int, err error) {
	if f.rebuilder == nil {
		return read(f, ctx, b, off)
	}
	for more := 0; n < len(b) && err == nil; n += more {
		more, err = f.readBlocks(ctx, read, b[n:min(len(b), n+maxCheckedRead-2*BlockSize)], off+int64(n), depth)
	}
	return n, err
}

func (f *File) readBlocks(ctx context.Context, read access, b []byte, off int64, depth int) (int, error) {
	start, end := blockStart(off), off+int64(len(b))
	want, covered := make([]blockSum, 0, 4), false
	f.sums.mu.RLock() // before the read, because only bytes that were committed then are final
	for at := start; at < off+int64(len(b)); at += BlockSize {
		sum := f.sums.ofLocked(at)
		want, covered, end = append(want, sum), covered || sum.n > 0, max(end, at+sum.n)
	}
	f.sums.mu.RUnlock()
	if !covered {
		if n, err := read(f, ctx, b, off); !errors.Is(err, syscall.EIO) || !heal.IsDirect(ctx) {
			return n, err
		}
	}
	buf := b
	if aligned := end-start == int64(len(b)); !aligned {
		pooled, ok := f.buffers.Get()
		if !ok || int64(len(*pooled)) < end-start {
			pooled = new(make([]byte, blockStart(end-start)+2*BlockSize))
		}
		defer f.buffers.Put(pooled)
		buf = (*pooled)[:end-start]
	}
	got, err := read(f, ctx, buf, start)
	switch {
	case got == len(buf), errors.Is(err, syscall.EIO):
	case errors.Is(err, io.EOF): // the file was truncated, which the caller detects
		return read(f, ctx, b, off)
	default:
		return 0, err
	}
	var failure error
	readAgain := false
	for i, sum := range want {
		at, block := start+int64(i)*BlockSize, buf[i*BlockSize:min(len(buf), (i+1)*BlockSize)]
		passed := i*BlockSize+len(block) <= got && sum.matches(at, block)
		if passed && !f.isWeak(ctx, at, sum) {
			continue
		}
		if readAgain, failure = true, f.readAgain(ctx, block, at, depth, passed); failure != nil {
			buf = buf[:max(off, at)-start]
			break
		}
	}
	if readAgain && depth == 0 && heal.ModeOf(ctx) == heal.Repairing && !loadhint.IsOptional(ctx) {
		if err := f.syncRepairs(ctx); err != nil {
			return 0, err
		}
	}
	return copy(b, buf[off-start:]), failure
}

// readAgain fills b from the block at off, which has failed a check or was not read. With passed, b has passed its
// check, but the block is weak.
func (f *File) readAgain(ctx context.Context, b []byte, off int64, depth int, passed bool) error {
	defer loadhint.JobOf(ctx).SuspendPacing()() // loads may wait for the repair
	mode := heal.ModeOf(ctx)
	switch {
	case loadhint.IsOptional(ctx):
		return loadhint.ErrWouldWait
	case mode == heal.Skipping:
		return osfile.ReadFull(f.Readable(ctx), b, off)
	case mode == heal.Unchecked:
		return osfile.ReadFull(f.Unchecked(ctx), b, off)
	case mode == heal.Repairing && depth == 0:
		if err := f.lockRepairs(ctx); err != nil {
			return err
		}
		defer func() { <-f.repairing }()
	}
	var earlier []byte
	if passed {
		earlier = b
	}
	summed, err := f.readSummed(ctx, off, depth, earlier)
	if err != nil {
		return err
	}
	if n := copy(b, summed); n < len(b) {
		return f.readUnsummed(ctx, b, off, n)
	}
	return nil
}

// readSummed returns the bytes that the sum of the block at off covers. If only one of the disk and the page cache
// satisfies it, that is the source of the repair (rule Q12). earlier, which may be nil, stands in for the page cache.
func (f *File) readSummed(ctx context.Context, off int64, depth int, earlier []byte) ([]byte, error) {
	d := &Damage{Offset: off, Before: reader{ctx, f, depth + 1}}
	var changes uint64
	var cached []byte
	readErr := f.whileUnchanged(ctx, func() (err error) { // the first read may have overlapped a change or a repair
		d.sum, changes = f.sums.of(off), f.changes.Load()
		d.Data = make([]byte, d.sum.n)
		cached, err = f.readCopies(ctx, d.Data, off)
		return err
	})
	if d.Unreadable = errors.Is(readErr, syscall.EIO); readErr != nil && !d.Unreadable {
		return nil, readErr
	}
	if cached == nil && earlier != nil && d.Fits(earlier) {
		cached = earlier
	}
	mode, diskFits, cacheFits := heal.ModeOf(ctx), !d.Unreadable && d.Fits(d.Data), cached != nil && d.Fits(cached)
	if diskFits && (cacheFits || cached == nil) && f.isWeak(ctx, off, d.sum) { // this read was only lucky
		cached = d.Data
		d.Unreadable = true
		diskFits = false
		cacheFits = true
	}
	if mode == heal.Repairing {
		defer f.weak.Remove(off)
	}
	var good []byte
	switch {
	case diskFits && (cacheFits || cached == nil || mode != heal.Repairing):
		return d.Data, nil
	case mode == heal.Reporting:
		f.report(ctx, heal.Fault{Offset: off, Length: d.sum.n, ReadError: d.Unreadable, Outcome: heal.Reported})
		return d.Data, confined(readErr)
	case mode == heal.Strict && cacheFits:
		return cached, nil
	case mode == heal.Strict, depth > maxNestedRepairs:
		return nil, f.mismatch(d, "")
	case diskFits:
		good, d.Data = d.Data, cached
	case cacheFits:
		good = cached
	}
	err := f.repair(ctx, d, good, changes, depth > 0, readErr)
	return d.Data, err
}

// readUnsummed fills the block b at off from its byte n on, which no sum covers. A direct read reports a bad sector
// there, and rewrites it if the page cache still has the block (rule Q13).
func (f *File) readUnsummed(ctx context.Context, b []byte, off int64, n int) error {
	if !heal.IsDirect(ctx) {
		return osfile.ReadFull(f.Unchecked(ctx), b[n:], off+int64(n))
	}
	var changes uint64
	var cached []byte
	var length int64
	readErr := f.whileUnchanged(ctx, func() (err error) {
		end, _ := f.Committed() // later bytes may still change
		changes, length = f.changes.Load(), max(0, min(BlockSize, end-off))
		block := make([]byte, max(length, int64(len(b))))
		cached, err = f.readCopies(ctx, block, off)
		copy(b[n:], block[n:])
		return err
	})
	if !errors.Is(readErr, syscall.EIO) {
		return readErr
	}
	fault := heal.Fault{Path: f.log.path, Offset: off, Length: max(length, int64(len(b))), ReadError: true}
	if cached != nil && length > 0 && heal.ModeOf(ctx) == heal.Repairing {
		copy(b[n:], cached[n:])
		fault.Outcome, fault.Source = heal.Repaired, heal.OwnCopy
		return f.writeBack(ctx, &Damage{Offset: off, Unreadable: true}, rebuilt{cached[:length], fault, changes, true})
	}
	fault.Outcome, fault.Obstacle = heal.Unreadable, readErr.Error()
	f.report(ctx, fault)
	return confined(readErr)
}

// readFailed implements osfile.Direct.Failed.
func (f *File) readFailed(off int64, length int, singleBlock bool) {
	f.log.ReadErrors.Add(f.log.path, off, length)
	if singleBlock && !f.log.readOnly {
		f.weak.Add(blockStart(off))
	}
}

// isWeak reports whether the read of ctx is to treat the block at off as unreadable, although it passes its sum.
func (f *File) isWeak(ctx context.Context, off int64, sum blockSum) bool {
	return f.weak.Any() && sum.n > 0 && f.weak.Has(off) && heal.ModeOf(ctx).ReportsFaults() && !loadhint.IsOptional(ctx)
}

// report completes and reports a fault for which no repair was tried.
func (f *File) report(ctx context.Context, fault heal.Fault) {
	fault.Path, fault.TID = f.log.path, f.rebuilder.TIDAt(ctx, fault.Offset)
	f.rebuilder.Report(fault)
}

// confined returns err as a [*heal.ConfinedError], unless it is nil.
func confined(err error) error {
	if err == nil {
		return nil
	}
	return &heal.ConfinedError{Err: err}
}

// lockRepairs acquires f.repairing. Every step of its holder has a timeout, so waiting is no sign of a hung disk.
func (f *File) lockRepairs(ctx context.Context) error {
	for {
		select {
		case f.repairing <- struct{}{}:
			return nil
		case <-time.After(waitReportInterval):
			deadline.Report(ctx)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// repair sets d.Data to what the reader gets (rule Q3). own is nil, or an intact copy. The caller holds f.repairing.
func (f *File) repair(ctx context.Context, d *Damage, own []byte, changes uint64, nested bool, readErr error) error {
	if b, ok := f.withheld[d.Offset]; ok && b.changes == changes && d.Fits(b.data) {
		return f.writeBack(ctx, d, b)
	}
	last, tried := f.unrepaired[d.Offset]
	if nested && f.Unconfirmed() { // most blocks of a rewritten file fail, and each would otherwise try all earlier ones again
		last.until = last.ended.Add(retryDelay)
	}
	stillHolds := tried && last.Outcome != heal.Postponed && last.changes == changes && time.Now().Before(last.until)
	if !stillHolds || own != nil {
		if ok, err := f.hasOwnSize(ctx); !ok {
			return cmp.Or(err, f.mismatch(d, ", and another program has changed the size of the file"))
		}
		began := time.Now()
		good, fault := own, heal.Fault{Outcome: heal.Repaired, Source: heal.OwnCopy}
		if own == nil {
			var err error
			if good, fault, err = f.rebuilder.Rebuild(ctx, d); err != nil {
				return err
			}
		}
		if fault.Outcome == "" {
			return f.unlessChanged(ctx, changes, func() error { f.sums.set(d.Offset, blockSum{}.extend(d.Offset, d.Data)); return nil })
		}
		fault.Path = f.log.path
		fault.Offset = d.Offset
		fault.Length = d.sum.n
		fault.ReadError = d.Unreadable
		if good != nil && d.Fits(good) {
			return f.writeBack(ctx, d, rebuilt{slices.Clone(good[:d.sum.n]), fault, changes, d.Evident})
		}
		if fault.Outcome == heal.Unrepairable && len(f.withheld) > 0 && f.mayWrite { // the search may have needed those blocks
			fault.Outcome = heal.Postponed
		}
		if len(f.unrepaired) >= maxUnrepaired {
			clear(f.unrepaired)
		}
		delay := retryDelay
		if fault.Outcome == heal.Lost && !f.log.readOnly { // loads fail meanwhile, although a copy may have appeared
			delay = min(delay, lostRetryFactor*time.Since(began))
		}
		last = attempt{fault, time.Now(), time.Now().Add(delay), changes}
		f.unrepaired[d.Offset] = last
	}
	f.rebuilder.Report(last.Fault)
	switch last.Outcome {
	case heal.Lost:
		f.damaged.Add(1)
		if heal.IsDirect(ctx) {
			return confined(readErr)
		}
		return readErr
	case heal.Postponed:
		// A refusal, which does not cost a mirror this backend.
		cause := errors.New(f.mismatch(d, ", and a copy that may be intact is unreachable").Error())
		return &BlockError{confined(cause), heal.Postponed}
	}
	return &BlockError{f.mismatch(d, ", and could not be rebuilt"), heal.Unrepairable}
}

// BlockError reports a damaged block. It wraps a [*storage.CorruptError] or, if the repair is postponed, a
// [*heal.ConfinedError].
type BlockError struct {
	error
	outcome heal.Outcome // empty if no repair was tried
}

func (e *BlockError) Unwrap() error { return e.error }

// OutcomeOf returns the outcome of the repair that has ended with err, or "".
func OutcomeOf(err error) heal.Outcome {
	if e, ok := errors.AsType[*BlockError](err); ok {
		return e.outcome
	}
	return ""
}

// hasOwnSize reports whether the size is one that this process has given the file. Otherwise an operator
// has copied another file over it, which a repair must not touch.
func (f *File) hasOwnSize(ctx context.Context) (bool, error) {
	if f.disk == nil || f.log.readOnly {
		return true, nil
	}
	least, _ := f.Committed()
	info, err := diskguard.Call(ctx, f.log.disk, f.log.timeout(), f.disk.Stat, nil)
	return err == nil && least <= info.Size() && info.Size() <= f.greatestSize.Load(), err
}

func (f *File) mismatch(d *Damage, consequence string) error {
	reason := "the block fails its checksum"
	if d.Unreadable {
		reason = "the block cannot be read (" + syscall.EIO.Error() + ")"
	}
	return &BlockError{error: &storage.CorruptError{Storage: f.log.path, Offset: d.Offset, Reason: reason + consequence}}
}

// whileUnchanged calls fn with f.changing held.
func (f *File) whileUnchanged(ctx context.Context, fn func() error) error {
	if f.log.disk.Hung() { // an abandoned write may hold the lock
		return &diskguard.HungError{Path: f.log.path}
	}
	select {
	case f.changing <- struct{}{}:
		defer func() { <-f.changing }()
		return fn()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unlessChanged calls fn unless committed bytes have changed since f.changes was read. An abandoned fn keeps
// the lock, so that it cannot overwrite what a later truncation makes room for.
func (f *File) unlessChanged(ctx context.Context, changes uint64, fn func() error) error {
	return f.log.disk.Do(ctx, f.log.timeout(), func() error {
		return f.whileUnchanged(ctx, func() error {
			if f.changes.Load() != changes {
				return nil
			}
			return fn()
		})
	})
}

// beginChange excludes repairs from writing until end is called, and discards those in progress.
func (f *File) beginChange() (end func()) {
	f.changing <- struct{}{}
	f.changes.Add(1)
	return func() { f.changed.Add(1); <-f.changing }
}

// Accept gives the block at off the sum of what it now holds.
func (f *File) Accept(off int64) error {
	defer f.beginChange()()
	b := make([]byte, f.sums.of(off).n)
	err := osfile.ReadFull(f.raw, b, off)
	if err == nil {
		f.sums.set(off, blockSum{}.extend(off, b))
	}
	return err
}
