package filestorage_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// errScripted is a failure for which a storage has no remedy, unlike for EIO and ENOSPC.
var errScripted = errors.New("the device has failed")

// logCall is a call to a data file.
type logCall struct {
	kind     string // read, write, truncate or sync
	from, to int64
}

// scriptedLog is a data file whose calls a test can fail, and which records what the disk has.
type scriptedLog struct {
	filestorage.File
	before  func(logCall) error // may be nil
	peers   *logPeers           // nil outside a mirror
	durable []byte
	pending []diskWrite
	syncs   int
}

// open opens the storage at path on f. The test closes it.
func (f *scriptedLog) open(t *testing.T, path string, opts filestorage.Options) (*filestorage.Storage, error) {
	opts.SaveIndexAfter = -1
	ctx := t.Context()
	if f.peers != nil {
		ctx = openargs.WithPeers(ctx, f.peers)
	}
	s, err := filestorage.OpenWith(ctx, path, opts, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	if err == nil {
		t.Cleanup(func() { _ = s.Close() })
	}
	return s, err
}

// openScripted opens a storage whose file starts with this content.
func openScripted(t *testing.T, content []byte, opts filestorage.Options) (*filestorage.Storage, *scriptedLog) {
	t.Helper()
	f := &scriptedLog{durable: bytes.Clone(content)}
	s, err := f.open(t, fileWith(t, content), opts)
	if err != nil {
		t.Fatal(err)
	}
	return s, f
}

// failOnce fails the call number n, counted from 0, among those of the given kinds. fired reports whether it was made.
func (f *scriptedLog) failOnce(n int, err error, kinds ...string) (fired func() bool) {
	f.before = func(c logCall) error {
		if slices.Contains(kinds, c.kind) {
			if n--; n == -1 {
				return err
			}
		}
		return nil
	}
	return func() bool { f.before = nil; return n < 0 }
}

func (f *scriptedLog) ask(kind string, off int64, n int) error {
	if f.before == nil {
		return nil
	}
	return f.before(logCall{kind, off, off + int64(n)})
}

func (f *scriptedLog) ReadAt(b []byte, off int64) (int, error) {
	if err := f.ask("read", off, len(b)); err != nil {
		return 0, err
	}
	return f.File.ReadAt(b, off)
}

func (f *scriptedLog) WriteAt(b []byte, off int64) (int, error) {
	if err := f.ask("write", off, len(b)); err != nil {
		return 0, err
	}
	f.pending = append(f.pending, diskWrite{off, bytes.Clone(b)})
	return f.File.WriteAt(b, off)
}

func (f *scriptedLog) Truncate(size int64) error {
	if err := f.ask("truncate", size, 0); err != nil {
		return err
	}
	f.pending = append(f.pending, diskWrite{off: size})
	return f.File.Truncate(size)
}

// Sync forgets the pending writes if it fails, as Linux does.
func (f *scriptedLog) Sync() error {
	defer func() { f.pending = nil }()
	f.syncs++
	if err := f.ask("sync", 0, 0); err != nil {
		return err
	}
	for _, w := range f.pending {
		f.durable = w.apply(f.durable)
	}
	return nil
}

// wantDurable checks that a power failure would leave the file of s as it is.
func (f *scriptedLog) wantDurable(t *testing.T, s *filestorage.Storage) {
	t.Helper()
	if now := read(t, s.Name()); !bytes.Equal(f.durable, now) {
		t.Errorf("the %d bytes on the disk differ from the %d of the file", len(f.durable), len(now))
	}
}

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// tryCreate commits a new object.
func tryCreate(t *testing.T, s storage.Storage, oid storage.OID) error {
	_, err := commitErr(t, s, func(txn storage.Txn) error { return txn.Store(t.Context(), oid, 0, []byte("new")) })
	return err
}

// stageCopy stages the copy of a transaction that has one record.
func stageCopy(t *testing.T, s storage.Storage, meta storage.Meta, rec storage.Record) storage.Txn {
	t.Helper()
	txn := begin(t, s, meta)
	rec.TID = meta.TID
	succeed(t, txn.Restore(t.Context(), rec))
	return txn
}

// flipText returns content with one bit of text changed.
func flipText(content []byte, text string) []byte {
	content = bytes.Clone(content)
	content[bytes.Index(content, []byte(text))] ^= 1
	return content
}
