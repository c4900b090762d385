package zeoserver

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

// opKind is what a staged operation does.
type opKind uint8

const (
	opStore opKind = iota
	opBlob
	opDelete
	opCheck
	opRestore
	opUndo
)

// op is one staged operation.
type op struct {
	kind   opKind
	noData bool   // of opRestore: there is no data
	blob   uint32 // of opBlob: index of the file in opLog.blobs, plus 1
	oid    storage.OID
	serial storage.TID
	prev   storage.TID // of opRestore: an earlier transaction with the same data; of opUndo: the transaction
	data   []byte
}

// opLog holds a transaction's operations until it votes. When they exceed memory
// bytes, the further ones go to a temporary file, in the same order; blobs have files
// of their own. It is used by one goroutine at a time.
type opLog struct {
	memoryLeft int64         // bytes left in memory
	budget     *memoryBudget // of all connections
	charged    int64         // of shared
	used       int64         // in memory
	temp       tempDirs
	keepBlobs  bool     // the files may be needed for another vote
	ops        []op     // the first ones
	blobs      []string // paths of files that are the log's
	prestaged  prestagedBlobs

	file    *os.File // the others, nil if there are none
	writer  *bufio.Writer
	spilled int
}

// opHeader is an operation's length in the file, without its data; in memory it takes
// about as much.
const (
	opHeader = 2 + 4 + 8 + 8 + 8 + 4
	opCost   = 96
)

// add appends o with a copy of data.
func (l *opLog) add(o op, data []byte) error {
	l.memoryLeft -= int64(len(data)) + opCost
	if l.file == nil && l.memoryLeft >= 0 && l.reserve(int64(len(data))+opCost) {
		o.data = bytes.Clone(data)
		l.ops = append(l.ops, o)
		return nil
	}
	o.data = data
	return l.spill(&o)
}

// reserve tells whether n more bytes may be in memory.
func (l *opLog) reserve(n int64) bool {
	l.used += n
	more := max(l.used-unaccountedBytes-l.charged, 0)
	if more == 0 {
		return true
	}
	more = max(more, memoryStep)
	if !l.budget.tryCharge(more) {
		return false
	}
	l.charged += more
	return true
}

// addBlob is add for a record with the blob in the file at path, which is the log's
// from now on.
func (l *opLog) addBlob(o op, data []byte, path string) error {
	l.blobs = append(l.blobs, path)
	o.kind, o.blob = opBlob, uint32(len(l.blobs))
	return l.add(o, data)
}

func (l *opLog) spill(o *op) error {
	if l.file == nil {
		f, err := l.temp.create("zeoserver-txn-*")
		if err != nil {
			return err
		}
		os.Remove(f.Name()) // where that works, nothing is left behind even by a kill
		l.file, l.writer = f, bufio.NewWriterSize(f, 64<<10)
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

// each calls f with all operations, in order, and their numbers. Data of those in the
// file is new memory. What f adds is not among them.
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
	r := bufio.NewReaderSize(io.NewSectionReader(l.file, 0, 1<<62), 64<<10)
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

// close removes the files.
func (l *opLog) close() {
	l.prestaged.release()
	for _, path := range l.blobs {
		os.Remove(path)
	}
	if l.file != nil {
		l.file.Close()
		os.Remove(l.file.Name())
	}
	l.budget.charge(-l.charged)
	*l = opLog{budget: l.budget}
}

// lastStore is the last store of an object.
type lastStore struct {
	index int
	blob  uint32
}

// lastStores returns the last store of each object. A plain store that follows a blob is a
// resolution, or a new state, of the blob's record: it keeps the blob.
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

// replay stages all operations on tx, but of several stores of an object only the
// last one: a client that resolved conflicts stores again, and a blob comes after a
// store of its record. changed are the objects that are changed, but for undone ones.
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

// blobMover is a transaction that takes a file over, instead of copying it: the copy
// of a large blob would keep others waiting for the commit lock. After an error the
// file is where it was.
type blobMover interface {
	MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error
}

func (l *opLog) stageBlob(ctx context.Context, tx storage.Txn, o *op, blob int) error {
	if taken := l.prestaged.byIndex[blob]; taken != nil {
		if r, err := taken.Open(ctx); err == nil {
			return errors.Join(storage.StoreBlob(ctx, tx, o.oid, o.serial, o.data, r), r.Close())
		}
	}
	path := l.blobs[blob]
	if err := checkRegularFile(path); err != nil { // a shared one may have been exchanged since
		return err
	}
	if mover, ok := tx.(blobMover); ok && !l.keepBlobs {
		return mover.MoveBlob(ctx, o.oid, o.serial, o.data, path)
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return storage.StoreBlob(ctx, tx, o.oid, o.serial, o.data, f)
}
