package logfile

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A rebuilt block is written only after the bytes that it replaces are durable elsewhere (rule Q7). The write itself
// needs no journal. It has only bytes that satisfy the sum, so after a crash the block is either right or fails
// again. Each read syncs its repairs before it returns (rule Q12).

const (
	// keepAhead is the number of following blocks whose damage is kept with the same fsync.
	keepAhead = 255
	// maxWithheld bounds writeBacks.withheld.
	maxWithheld = 1 << 12
)

// writeBacks is the state of the writing of rebuilt blocks. Its maps are by offset.
type writeBacks struct {
	// withheld has the blocks that could not be written. Rebuilding a block reads the one before it, so without
	// them, each read of a damaged region would rebuild all of it many times.
	withheld map[int64]rebuilt
	mayWrite bool             // some of them may be written later
	kept     map[int64]uint32 // the CRC of each block that the last batch has kept ahead
	keptIn   string
	unsynced []heal.Fault  // the repairs since the last fsync
	written  atomic.Uint64 // counts all repairs
}

// rebuilt is the result of a successful search for a block.
type rebuilt struct {
	data    []byte
	fault   heal.Fault
	changes uint64
	evident bool // see Damage
}

// writeBack gives the reader of d the rebuilt block, and writes that if it can. The caller holds f.repairing.
func (f *File) writeBack(ctx context.Context, d *Damage, b rebuilt) error {
	delete(f.unrepaired, d.Offset)
	delete(f.withheld, d.Offset)
	if f.log.readOnly {
		d.Data = b.data
		f.withhold(d.Offset, b)
		f.rebuilder.Report(b.fault)
		return nil
	}
	fault := b.fault
	var err error
	fault.Kept, err = f.keep(ctx, d)
	notKept := err != nil && !b.evident
	d.Data = b.data
	if !notKept {
		err = f.unlessChanged(ctx, b.changes, func() error { return f.rewriteBlock(b.data, d.Offset) })
	}
	switch {
	case err == nil:
		f.unsynced = append(f.unsynced, fault)
		f.written.Add(1)
	case ctx.Err() != nil, errors.Is(err, storage.ErrClosed):
		return err
	case notKept, osfile.IsRefused(err): // no reason for a resync (rule D5)
		fault.Outcome, fault.Obstacle = heal.Postponed, err.Error()
		f.withhold(d.Offset, b)
		f.mayWrite = true
	default:
		fault.Outcome = heal.Unrepairable
		f.withhold(d.Offset, b)
	}
	f.rebuilder.Report(fault)
	return nil
}

func (f *File) withhold(off int64, b rebuilt) {
	if f.withheld == nil || len(f.withheld) >= maxWithheld {
		f.withheld = make(map[int64]rebuilt)
	}
	f.withheld[off] = b
}

// rewriteBlock writes b, which begins a block. The caller holds f.changing.
//
// The kernel reads a block to overwrite a part of it, which fails for a bad sector. The last block is then filled up
// with zeros, which are cut off again. A crash in between leaves what an interrupted append does, and Open removes that.
func (f *File) rewriteBlock(b []byte, off int64) error {
	_, err := f.raw.WriteAt(b, off)
	if !errors.Is(err, syscall.EIO) || len(b) == BlockSize || f.disk == nil {
		return err
	}
	f.resizing.Lock()
	defer f.resizing.Unlock()
	size := off + int64(len(b))
	if info, failure := f.disk.Stat(); failure != nil || info.Size() != size {
		return err // the rest of the block is unknown
	}
	block := make([]byte, BlockSize)
	copy(block, b)
	_, err = f.raw.WriteAt(block, off)
	if err = errors.Join(err, f.raw.Truncate(size)); err == nil && f.allocated > size {
		_ = osfile.Allocate(f.disk, size, f.allocated) // the truncation has freed the space of prepared transactions
	}
	return err
}

// syncRepairs makes the rewritten blocks durable. Only then has the disk replaced a bad sector.
func (f *File) syncRepairs(ctx context.Context) error {
	if err := f.lockRepairs(ctx); err != nil {
		return err
	}
	defer func() { <-f.repairing }()
	if len(f.unsynced) == 0 {
		return nil
	}
	sync := f.raw.Sync
	if f.direct != nil {
		sync = f.direct.Sync
	}
	err := f.log.disk.Do(ctx, f.log.timeout(), sync)
	if ctx.Err() != nil || errors.Is(err, storage.ErrClosed) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	for i := 0; i < len(f.unsynced) && err != nil; i++ {
		fault := f.unsynced[i]
		fault.Outcome = heal.Unrepairable
		if osfile.IsRefused(err) {
			fault.Outcome, fault.Obstacle = heal.Postponed, err.Error()
		}
		f.rebuilder.Report(fault)
	}
	f.unsynced = nil
	return nil
}

// keep sets the damaged block aside, and returns where, or "" if it holds nothing.
func (f *File) keep(ctx context.Context, d *Damage) (string, error) {
	if d.Unreadable || isZero(d.Data) {
		return "", nil
	}
	crc, isKept := f.kept[d.Offset]
	delete(f.kept, d.Offset)
	if isKept && crc == addSum(0, d.Data) {
		return f.keptIn, nil
	}
	following, rebuilder := f.failingFrom(ctx, d.Offset+BlockSize), f.rebuilder
	batch := append([]setaside.Block{{Offset: d.Offset, Data: d.Data}}, following...)
	path, err := diskguard.Call(ctx, f.log.disk, f.log.timeout(), func() (string, error) { return rebuilder.Keep(batch) }, nil)
	if err != nil {
		return "", err
	}
	f.kept, f.keptIn = make(map[int64]uint32), path
	for _, b := range following {
		f.kept[b.Offset] = addSum(0, b.Data)
	}
	return path, nil
}

// failingFrom returns those of the keepAhead blocks at start that fail their sums, up to the first read error.
func (f *File) failingFrom(ctx context.Context, start int64) (blocks []setaside.Block) {
	end, _ := f.Committed()
	buf := make([]byte, max(0, min(keepAhead*BlockSize, end-start)))
	n, _ := f.Unchecked(ctx).ReadAt(buf, start)
	for _, off := range f.Failing(buf[:n], start) {
		if b := buf[off-start : min(int64(n), off-start+f.sums.of(off).n)]; !isZero(b) {
			blocks = append(blocks, setaside.Block{Offset: off, Data: b})
		}
	}
	return blocks
}

func isZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }
