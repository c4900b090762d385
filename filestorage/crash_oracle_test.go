//go:build long && linux

package filestorage_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// loggedTxn is a transaction of a log: its name in the workload, and its full content.
type loggedTxn struct {
	name string
	sum  [sha256.Size]byte
}

// crashStore is a directory in which the storage of a crash state is opened.
type crashStore struct {
	dir    string
	opts   filestorage.Options
	peers  *logPeers // may be nil
	rotten bool      // a record may be damaged, so checksum findings are expected
}

func (c crashStore) path() string { return filepath.Join(c.dir, crashData) }

// context returns the context for opening a storage with these peers. p may be nil.
func (p *logPeers) context() context.Context {
	if p == nil {
		return context.Background()
	}
	return openargs.WithPeers(context.Background(), p)
}

// open opens the storage as the next process would, and returns its log. Loads must agree with the
// log, and Check must find nothing.
func (c crashStore) open() (log []loggedTxn, err error) {
	if err := c.indexFits(); err != nil {
		return nil, err
	}
	s, err := c.openUnlocked()
	if err != nil {
		return nil, fmt.Errorf("open: %w", err)
	}
	ctx := context.Background()
	if c.rotten { // a client's load would fail
		ctx = heal.WithMode(ctx, heal.Unchecked)
	}
	log, err = logOf(ctx, s)
	if err = errors.Join(err, s.Close()); err != nil {
		return log, err
	}
	if p := c.peers; p != nil && len(p.Copies) == 0 && len(p.Faults) > 0 {
		return log, fmt.Errorf("the sums report damage, but there was only a crash: %+v", p.Faults)
	}
	return log, c.clean()
}

// openUnlocked opens the storage, retrying while it is locked. A concurrently forked child holds a
// copy of the lock's descriptor until it calls exec.
func (c crashStore) openUnlocked() (*filestorage.Storage, error) {
	for start := time.Now(); ; runtime.Gosched() {
		s, err := filestorage.Open(c.peers.context(), c.path(), c.opts)
		if _, locked := errors.AsType[*filestorage.LockedError](err); !locked || time.Since(start) > 10*time.Second {
			return s, err
		}
	}
}

// indexFits checks that the index file, if any, covers a prefix of the data. It must never be ahead
// of the data, even before Open validates it.
func (c crashStore) indexFits() error {
	if _, err := os.Stat(c.path()); err != nil {
		if !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil
	}
	var errs []error
	_, err := filestorage.Check(context.Background(), c.path(), filestorage.InspectOptions{Found: func(f filestorage.Finding) {
		if f.Kind == "index" {
			errs = append(errs, fmt.Errorf("before it was opened: %s", f.Text))
		}
	}})
	return errors.Join(append(errs, err)...)
}

// clean returns an error for everything that Check finds.
func (c crashStore) clean() error {
	var errs []error
	opts := filestorage.InspectOptions{Found: func(f filestorage.Finding) {
		if !f.Warning && !(c.rotten && f.Kind == "checksum") { // a crash may leave temporary files
			errs = append(errs, fmt.Errorf("check: %s at %d: %s", f.Kind, f.Offset, f.Text))
		}
	}}
	if c.opts.BlobDir != "" {
		opts.BlobFile = func(oid storage.OID, tid storage.TID) string {
			var b strings.Builder
			for _, part := range oid.Bytes() {
				fmt.Fprintf(&b, "0x%02x/", part)
			}
			serial := tid.Bytes()
			return filepath.Join(c.opts.BlobDir, b.String()+fmt.Sprintf("0x%x.blob", bytes.TrimLeft(serial[:], "\x00")))
		}
	}
	_, err := filestorage.Check(context.Background(), c.path(), opts)
	return errors.Join(append(errs, err)...)
}

// commitAndCheck commits one more transaction, closes, and checks.
func (c crashStore) commitAndCheck() error {
	ctx := context.Background()
	s, err := c.openUnlocked()
	if err != nil {
		return fmt.Errorf("open again: %w", err)
	}
	defer s.Close()
	if s.Repaired() != nil {
		return errors.New("open again: it is repaired a second time")
	}
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		return err
	}
	defer func() { _ = txn.Abort(ctx) }()
	if err := txn.Store(ctx, 5000, 0, []byte(storagetest.Pickled("it goes on"))); err != nil {
		return err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return err
	}
	if _, err := txn.Finish(ctx); err != nil {
		return err
	}
	if err := s.Close(); err != nil {
		return err
	}
	return c.clean()
}

// logOf returns the log, and an error unless loads agree with it.
func logOf(ctx context.Context, s *filestorage.Storage) ([]loggedTxn, error) {
	var log []loggedTxn
	current := make(map[storage.OID]storage.Record)
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return log, fmt.Errorf("iterate: %w", err)
		}
		h := sha256.New()
		fmt.Fprintf(h, "%v %c %q %q\n", txn.TID, txn.Status, txn.User, txn.Description)
		for rec, err := range txn.Records {
			if err != nil {
				return log, fmt.Errorf("iterate: %w", err)
			}
			fmt.Fprintf(h, "%v %v %v %d\n", rec.OID, rec.TID, rec.DataTID, len(rec.Data))
			h.Write(rec.Data)
			if rec.OpenBlob != nil {
				if err := addBlob(ctx, h, rec); err != nil {
					return log, err
				}
			}
			rec.Data = slices.Clone(rec.Data)
			current[rec.OID] = rec
		}
		log = append(log, loggedTxn{string(txn.Description), [sha256.Size]byte(h.Sum(nil))})
	}
	return log, loadsAgree(ctx, s, current)
}

func addBlob(ctx context.Context, w io.Writer, rec storage.Record) error {
	blob, err := rec.OpenBlob(ctx)
	if err != nil {
		return fmt.Errorf("blob of %v in %v: %w", rec.OID, rec.TID, err)
	}
	n, err := io.Copy(w, blob)
	fmt.Fprintf(w, "blob of %d bytes\n", n)
	return errors.Join(err, blob.Close())
}

func loadsAgree(ctx context.Context, s *filestorage.Storage, current map[storage.OID]storage.Record) error {
	for oid, rec := range current {
		rev, err := s.LoadBefore(ctx, oid, storage.MaxTID)
		_, missing := errors.AsType[*storage.NotFoundError](err)
		switch {
		case missing && rec.Data == nil:
		case err != nil:
			return fmt.Errorf("load %v: %w", oid, err)
		case rev.Serial != rec.TID || string(rev.Data) != string(rec.Data):
			return fmt.Errorf("load %v: serial %v, %d bytes, the log has %v, %d bytes", oid, rev.Serial, len(rev.Data), rec.TID, len(rec.Data))
		}
	}
	return nil
}

// acknowledgements holds the acknowledgements that the workload received before the power failure.
type acknowledgements struct {
	logs      [][]loggedTxn // the log before each pack, and the final log
	epoch     int           // how many packs have switched
	finishing map[string]bool
	acked     []string
}

// kept returns an error unless the log is a prefix of an expected log, has every acknowledged
// transaction, and has none whose finish was not requested.
func (p *acknowledgements) kept(log []loggedTxn) error {
	for _, txn := range log {
		if !p.finishing[txn.name] {
			return fmt.Errorf("%s is in the log, but Finish was not called", txn.name)
		}
	}
	err := errors.New("the log is no beginning of the one that it was to become")
	for epoch, whole := range p.logs[:p.epoch+1] {
		if len(log) > len(whole) || !slices.Equal(log, whole[:len(log)]) {
			continue
		}
		if err = p.lacks(log, epoch); err == nil {
			return nil
		}
	}
	return err
}

// lacks returns an error if an acknowledged transaction is missing and no pack removed it.
func (p *acknowledgements) lacks(log []loggedTxn, epoch int) error {
	in := func(log []loggedTxn, name string) bool {
		return slices.ContainsFunc(log, func(txn loggedTxn) bool { return txn.name == name })
	}
	for _, name := range p.acked {
		if in(log, name) {
			continue
		}
		if slices.ContainsFunc(p.logs[epoch:], func(later []loggedTxn) bool { return in(later, name) }) {
			return fmt.Errorf("%s was acknowledged and is lost", name)
		}
	}
	return nil
}
