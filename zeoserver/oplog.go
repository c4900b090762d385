package zeoserver

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/storage"
)

type opKind uint8

const (
	opStore opKind = iota
	opBlob
	opDelete
	opCheck
	opRestore
	opUndo
)

// op is a staged operation.
type op struct {
	kind   opKind
	noData bool   // opRestore: the record is a deletion
	blob   uint32 // opBlob: index in opLog.blobs, plus 1
	oid    storage.OID
	serial storage.TID
	prev   storage.TID // opRestore: an earlier transaction with the same data; opUndo: the transaction
	data   []byte
}

// opLog buffers the operations of a transaction until it votes. Once its memory is used up, further
// operations spill to a temporary file, in order. A blob that is not in memory has a file of its own.
// An opLog is not safe for concurrent use.
type opLog struct {
	memoryLeft   int64 // bytes until the log spills
	budget       *memoryBudget
	charged      int64 // bytes charged to budget
	used         int64 // bytes in memory
	temp         tempDirs
	keepBlobs    bool // another vote may need the blob files
	ops          []op // the operations in memory, which come first
	blobs        []blobContents
	prestaged    prestagedBlobs
	newestSerial storage.TID // of all operations

	file    *tempdir.File      // the spilled operations, or nil
	spool   *tempdir.Encrypted // reads and writes file
	writer  *bufio.Writer
	spilled int
}

// blobContents is a blob of an opLog.
type blobContents struct {
	path string        // of its file, which the log owns; empty if it is in memory
	held []byte        // is never reused, because a backend that hangs may read it after the commit
	sums *readers.Sums // nil for a file that the client has written itself
}

// opHeader is the size of a spilled operation without its data, and opCost is its approximate size
// in memory.
const (
	opHeader = 2 + 4 + 8 + 8 + 8 + 4
	opCost   = 96
)

// add appends o with a copy of data.
func (l *opLog) add(o op, data []byte) error {
	l.newestSerial = max(l.newestSerial, o.serial)
	l.memoryLeft -= int64(len(data)) + opCost
	if l.file == nil && l.memoryLeft >= 0 && l.reserve(int64(len(data))+opCost) {
		o.data = bytes.Clone(data)
		l.ops = append(l.ops, o)
		return nil
	}
	o.data = data
	return l.spill(&o)
}

// reserve reports whether the budget allows n more bytes in memory.
func (l *opLog) reserve(n int64) bool {
	if more := l.used + n - unaccountedBytes - l.charged; more > 0 {
		more = max(more, memoryStep)
		if !l.budget.tryCharge(more) {
			return false
		}
		l.charged += more
	}
	l.used += n
	return true
}

// tryHold accounts for a blob of n bytes in memory, and reports whether it fits.
func (l *opLog) tryHold(n int64) bool {
	if n > l.memoryLeft || !l.reserve(n) {
		return false
	}
	l.memoryLeft -= n
	return true
}

// addBlob is like add for a record with a blob. The log takes ownership of its file.
func (l *opLog) addBlob(o op, data []byte, blob blobContents) error {
	l.blobs = append(l.blobs, blob)
	o.kind, o.blob = opBlob, uint32(len(l.blobs))
	return l.add(o, data)
}

func (l *opLog) spill(o *op) error {
	if l.file == nil {
		f, err := l.temp.create("zeoserver-txn-*")
		if err != nil {
			return err
		}
		_ = f.Unlink() // close tries again
		l.file = f
		l.spool = tempdir.Encrypt(f)
		l.writer = bufio.NewWriterSize(io.NewOffsetWriter(l.spool, 0), 64<<10)
	}
	b := make([]byte, 0, opHeader)
	b = append(b, byte(o.kind), 0)
	if o.noData {
		b[1] = 1
	}
	b = binary.BigEndian.AppendUint32(b, o.blob)
	b = binary.BigEndian.AppendUint64(b, uint64(o.oid))
	b = binary.BigEndian.AppendUint64(b, uint64(o.serial))
	b = binary.BigEndian.AppendUint64(b, uint64(o.prev))
	b = binary.BigEndian.AppendUint32(b, uint32(len(o.data)))
	if _, err := l.writer.Write(b); err != nil {
		return err
	}
	if _, err := l.writer.Write(o.data); err != nil {
		return err
	}
	l.spilled++
	return nil
}

// each calls f with every operation and its index, in order. The data of spilled operations is
// freshly allocated. Operations that f adds are not visited.
func (l *opLog) each(f func(i int, o *op) error) error {
	spilled := l.spilled
	for i := range l.ops {
		if err := f(i, &l.ops[i]); err != nil {
			return err
		}
	}
	if spilled == 0 {
		return nil
	}
	if err := l.writer.Flush(); err != nil {
		return err
	}
	r := bufio.NewReaderSize(io.NewSectionReader(l.spool, 0, 1<<62), 64<<10)
	for i := range spilled {
		o, err := readOp(r)
		if err != nil {
			return fmt.Errorf("read a staged operation: %w", err)
		}
		if err := f(len(l.ops)+i, o); err != nil {
			return err
		}
	}
	return nil
}

func readOp(r *bufio.Reader) (*op, error) {
	var b [opHeader]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return nil, err
	}
	o := &op{
		kind: opKind(b[0]), noData: b[1] != 0, blob: binary.BigEndian.Uint32(b[2:]),
		oid:    storage.OID(binary.BigEndian.Uint64(b[6:])),
		serial: storage.TID(binary.BigEndian.Uint64(b[14:])),
		prev:   storage.TID(binary.BigEndian.Uint64(b[22:])),
	}
	o.data = make([]byte, binary.BigEndian.Uint32(b[30:]))
	_, err := io.ReadFull(r, o.data)
	return o, err
}

// dropOps removes all operations, none of which may have a blob.
func (l *opLog) dropOps() {
	if l.file != nil {
		l.file.Discard()
	}
	l.ops, l.file, l.spilled = nil, nil, 0
}

// close removes the log's files and releases its memory. ctx only gets the progress.
func (l *opLog) close(ctx context.Context) {
	l.prestaged.release(ctx)
	var paths []string
	for _, b := range l.blobs {
		if b.path != "" {
			paths = append(paths, b.path)
		}
	}
	if len(paths) > 0 {
		_ = l.temp.disks.Remove(paths...) // the storage may have moved them
	}
	if l.file != nil {
		l.file.Discard()
	}
	l.budget.charge(-l.charged)
	*l = opLog{budget: l.budget}
}

// lastStore is the last store of an object.
type lastStore struct {
	index int
	blob  uint32
}

// lastStores returns the last store of each object. A plain store after a blob store is a
// resolution or new state of the blob's record, so it keeps the blob.
func (l *opLog) lastStores() (map[storage.OID]lastStore, error) {
	final := make(map[storage.OID]lastStore, len(l.ops))
	err := l.each(func(i int, o *op) error {
		if o.kind == opStore || o.kind == opBlob {
			final[o.oid] = lastStore{i, max(o.blob, final[o.oid].blob)}
		}
		return nil
	})
	return final, err
}

// replay stages the operations on tx and returns the changed objects, except undone ones. Of
// several stores of one object it stages only the last: a client stores again after resolving a
// conflict, and sends a blob after a plain store of its record.
func (l *opLog) replay(ctx context.Context, tx storage.Txn, again bool) (changed []storage.OID, err error) {
	var final map[storage.OID]lastStore
	if again || len(l.blobs) > 0 {
		if final, err = l.lastStores(); err != nil {
			return nil, err
		}
	}
	changed = make([]storage.OID, 0, len(l.ops)+l.spilled)
	err = l.each(func(i int, o *op) error {
		blob := o.blob
		if final != nil && (o.kind == opStore || o.kind == opBlob) {
			last := final[o.oid]
			if last.index != i {
				return nil
			}
			blob = last.blob
		}
		if o.kind != opCheck && o.kind != opUndo {
			changed = append(changed, o.oid)
		}
		return l.stage(ctx, tx, o, blob)
	})
	return changed, err
}

func (l *opLog) stage(ctx context.Context, tx storage.Txn, o *op, blob uint32) error {
	switch o.kind {
	case opStore, opBlob:
		if blob > 0 {
			return l.stageBlob(ctx, tx, o, int(blob-1))
		}
		return tx.Store(ctx, o.oid, o.serial, o.data)
	case opDelete:
		return tx.Delete(ctx, o.oid, o.serial)
	case opCheck:
		return tx.CheckCurrent(ctx, o.oid, o.serial)
	case opUndo:
		return storage.Undo(ctx, tx, o.prev)
	}
	rec := storage.Record{OID: o.oid, TID: o.serial, Data: o.data, DataTID: o.prev}
	if o.noData {
		rec.Data = nil
	}
	return tx.Restore(ctx, rec)
}

// blobMover is a transaction that can take over a blob file instead of copying it under the commit
// lock. After an error the file is still in place.
type blobMover interface {
	MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error
}

func (l *opLog) stageBlob(ctx context.Context, tx storage.Txn, o *op, blob int) error {
	if taken := l.prestaged[blob]; taken != nil {
		if r, err := taken.Open(ctx); err == nil {
			return errors.Join(storage.StoreBlob(ctx, tx, o.oid, o.serial, o.data, r), r.Close())
		}
	}
	if b := l.blobs[blob]; b.sums != nil { // a move would give a damaged file new sums
		return storage.StoreBlob(ctx, tx, o.oid, o.serial, o.data, &readers.Retained{Bytes: l.uploaded(b)})
	}
	path := l.blobs[blob].path
	// A client may have replaced a shared file.
	if _, err := tempdir.Call(l.temp.disks, path, func() (any, error) { return nil, checkRegularFile(path) }, nil); err != nil {
		return err
	}
	if mover, ok := tx.(blobMover); ok && !l.keepBlobs {
		return mover.MoveBlob(ctx, o.oid, o.serial, o.data, path)
	}
	f, err := l.temp.disks.Open(path)
	if err != nil {
		return err
	}
	r := f.Reader()
	defer r.Close()
	return storage.StoreBlob(ctx, tx, o.oid, o.serial, o.data, r)
}
