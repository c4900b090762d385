package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/portablefs"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// opKind is one of Txn's staging methods.
type opKind uint8

const (
	opStore opKind = iota
	opDelete
	opCheck
	opRestore
	opUndo
	opBlob
)

// op is one staged call.
type op struct {
	kind    opKind
	spilled bool // data is in the spool file, at offset
	oid     OID
	serial  TID // of the revision read; of the record to restore; of the transaction to undo
	dataTID TID
	data    []byte
	offset  int64
	size    int
	blob    *blobSpool
}

// opLog is the content of a transaction until it votes: rule C1 wants no backend to
// be held by a slow client. What exceeds the limit waits in a temporary file. It is
// written by one goroutine, then read by several at once.
type opLog struct {
	cfg    *Config // says where it may spool
	limit  int64   // of bytes in memory
	memory int64
	ops    []op
	file   *os.File // nil until needed
	end    int64
	maxOID OID
	blobs  bool
	// users counts the transaction and the workers that replay it: one that hangs
	// may come back when the transaction has long ended.
	users atomic.Int32
}

func (l *opLog) add(o op) error {
	if o.oid <= MaxGivenOID { // else none greater is left to give out
		l.maxOID = max(l.maxOID, o.oid)
	}
	if o.data != nil {
		o.size = len(o.data)
		if l.memory += int64(o.size); l.memory > l.limit {
			if err := l.spill(&o); err != nil {
				return err
			}
		}
	}
	l.ops = append(l.ops, o)
	return nil
}

func (l *opLog) spill(o *op) error {
	if l.file == nil {
		f, err := tempFile(l.cfg.tempDir())
		if err != nil {
			return err
		}
		l.file = f
	}
	if _, err := l.file.WriteAt(o.data, l.end); err != nil {
		return fmt.Errorf("spool transaction: %w", err)
	}
	l.memory -= int64(o.size)
	o.spilled, o.offset, o.data = true, l.end, nil
	l.end += int64(o.size)
	return nil
}

func (l *opLog) addBlob(ctx context.Context, o op, blob io.Reader) error {
	if r, ok := blob.(*takenReader); ok && r.taken.cfg == l.cfg {
		return l.addSpool(o, &blobSpool{bytes: r.taken.spool.bytes, copies: r.taken.spool.copies})
	}
	spool, err := newBlobSpool(ctx, l.cfg.tempDir(), blob)
	if err != nil {
		return err
	}
	return l.addSpool(o, spool)
}

func (l *opLog) addSpool(o op, spool *blobSpool) error {
	l.blobs = true
	o.blob = spool
	if err := l.add(o); err != nil {
		return errors.Join(err, spool.close())
	}
	return nil
}

// replay stages everything in txn, which is one of s.
func (l *opLog) replay(ctx context.Context, s *session, meta Meta, txn Txn) error {
	for i := range l.ops {
		o := &l.ops[i]
		data, err := l.read(o)
		if err != nil {
			return err
		}
		switch o.kind {
		case opStore:
			err = txn.Store(ctx, o.oid, o.serial, data)
		case opDelete:
			err = txn.Delete(ctx, o.oid, o.serial)
		case opCheck:
			err = txn.CheckCurrent(ctx, o.oid, o.serial)
		case opUndo:
			err = Undo(ctx, txn, o.serial)
		case opRestore:
			r := Record{OID: o.oid, TID: meta.TID, Data: data, DataTID: o.dataTID}
			if o.blob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return o.blob.openFor(ctx, s) }
			}
			err = txn.Restore(ctx, r)
		case opBlob:
			err = o.storeBlob(ctx, s, txn, data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// read returns the data of one of l's calls.
func (l *opLog) read(o *op) ([]byte, error) {
	if !o.spilled {
		return o.data, nil
	}
	data := make([]byte, o.size)
	if _, err := l.file.ReadAt(data, o.offset); err != nil {
		return nil, &spoolio.Error{Err: err}
	}
	return data, nil
}

func (o *op) storeBlob(ctx context.Context, s *session, txn Txn, data []byte) error {
	r, err := o.blob.openFor(ctx, s)
	if err != nil {
		return err
	}
	return errors.Join(StoreBlob(ctx, txn, o.oid, o.serial, data, r), r.Close())
}

// acquire keeps the temporary files for a replay; false: they are gone.
func (l *opLog) acquire() bool {
	for {
		n := l.users.Load()
		if n == 0 || l.users.CompareAndSwap(n, n+1) {
			return n > 0
		}
	}
}

// release removes the temporary files when nobody uses them any more.
func (l *opLog) release() {
	if l.users.Add(-1) > 0 {
		return
	}
	if l.file != nil {
		l.file.Close()
	}
	if l.blobs {
		for _, o := range l.ops {
			if o.blob != nil {
				o.blob.close()
			}
		}
	}
}

// tempFile makes a file without a name, so that nothing is left of it after a crash.
func tempFile(dir string) (*os.File, error) {
	f, err := portablefs.CreateTemp(dir, "raidstorage-*")
	if err != nil {
		return nil, fmt.Errorf("spool: %w", err)
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(fmt.Errorf("spool: %w", err), f.Close())
	}
	return f, nil
}

// tempDir is where a transaction may spool now: the first of TempDirs in which a file can be made,
// else TempDir. Most transactions need none, so it is asked for late.
func (c *Config) tempDir() string {
	if f, _ := c.disks.Create(c.TempDirs, "raidstorage-*"); f != nil {
		if err := errors.Join(os.Remove(f.Name()), f.Close()); err == nil {
			return filepath.Dir(f.Name())
		}
	}
	return c.TempDir
}
