package faultmatrix

import (
	"context"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// timeout is the value of the timeouts of the mirror. Those of writes are a little longer, as they are by default, so
// that a source that hangs does not use up the time of the target of a resync.
const timeout = 10 * time.Second

// The objects of a site.
const (
	root storage.OID = iota
	page
	file    // has a blob
	wrapped // has a record that is no pickle, and therefore does not show whether it has a blob
	garbage
	absent
)

// blobRecord is the record that ZODB writes for a blob.
const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03Nq\x01."

// layout is a kind of mirror.
type layout struct {
	name     string
	backends int
	prompt   bool
}

// site is a mirror with a small database.
type site struct {
	t     *testing.T
	ctx   context.Context
	m     *raidstorage.Mirror
	cfg   raidstorage.Config
	disks []*disk // the last one is extra, which the mirror has only if an operation adds it
	extra *disk
	tids  []storage.TID
}

func newSite(t *testing.T, l layout, op operation) *site {
	// No deadline of the caller's may help the mirror, but a wait without end must fail the row.
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	s := &site{t: t, ctx: ctx}
	dir := ""
	if op.files {
		dir = t.TempDir()
	}
	s.cfg = raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, ReadPolicy: raidstorage.PrimaryFirst, Logger: slog.New(slog.DiscardHandler),
		Timeouts: raidstorage.Timeouts{Open: timeout, Vote: timeout + slack/2, Finish: timeout + slack/2, Read: timeout, Pack: timeout},
	}
	if !op.packs { // it must not be what ends a wait
		s.cfg.Timeouts.Pack = 0
	}
	for i := range l.backends {
		s.disks = append(s.disks, newDisk("disk"+string(rune('A'+i)), dir, l.prompt))
		s.cfg.Backends = append(s.cfg.Backends, s.disks[i].backend())
	}
	s.extra = newDisk("extra", dir, l.prompt)
	s.disks = append(s.disks, s.extra)
	t.Cleanup(func() {
		cancel()
		s.heal()
		if s.m != nil {
			s.m.Close()
		}
	})
	s.must(s.open())
	s.fill(op)
	if op.prepare != nil {
		op.prepare(s)
	}
	synctest.Wait()
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

func (s *site) open() (err error) {
	s.m, err = raidstorage.Open(s.ctx, s.cfg)
	return err
}

func (s *site) heal() {
	for _, d := range s.disks {
		d.heal()
	}
}

// fill commits the database.
func (s *site) fill(op operation) {
	pickle := func(text string, refs ...storage.OID) []byte { return []byte(storagetest.Pickled(text, refs...)) }
	s.commit(func(tx *storage.Tx) {
		tx.Put(root, pickle("root", page, file, garbage))
		tx.Put(page, pickle("first"))
		tx.Put(garbage, pickle("unused"))
		putBlob(tx, file, blobRecord, "the first contents")
	})
	s.commit(func(tx *storage.Tx) {
		if op.opaque {
			tx.Put(wrapped, []byte("no pickle"))
		}
		putBlob(tx, file, blobRecord, "the second contents")
	})
	s.commit(func(tx *storage.Tx) {
		tx.Put(root, pickle("root", page, file))
		tx.Put(page, pickle("second"))
	})
}

func putBlob(tx *storage.Tx, oid storage.OID, record, contents string) error {
	return tx.PutBlob(oid, []byte(record), strings.NewReader(contents), int64(len(contents)))
}

// commit commits what write does. A Tx remembers its errors.
func (s *site) commit(write func(*storage.Tx)) {
	s.t.Helper()
	tid, err := raidstorage.Transact(s.ctx, s.m, storage.Meta{}, func(tx *storage.Tx) error {
		write(tx)
		return nil
	})
	s.must(err)
	s.tids = append(s.tids, tid)
}

// The results of operations are compared as text. It has no tids, which depend on the delays.

func blobText(blob io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	contents, err := io.ReadAll(blob)
	if closeErr := blob.Close(); err == nil {
		err = closeErr
	}
	return string(contents), err
}

func recordsText(ctx context.Context, records iter.Seq2[storage.Record, error]) (text string, _ error) {
	for r, err := range records {
		blob := ""
		if err == nil && r.OpenBlob != nil {
			blob, err = blobText(r.OpenBlob(ctx))
		}
		if err != nil {
			return text, err
		}
		text += fmt.Sprintf("%v %q %q\n", r.OID, r.Data, blob)
	}
	return text, nil
}

// logText describes the transactions of log, up to the first that is not before last.
func logText(ctx context.Context, log iter.Seq2[*storage.Transaction, error], last storage.TID) (text string, _ error) {
	for txn, err := range log {
		records := ""
		if err == nil {
			records, err = recordsText(ctx, txn.Records)
		}
		if text += "transaction\n" + records; err != nil || txn.TID >= last {
			return text, err
		}
	}
	return text, nil
}

// state returns the current objects of each backend that is in sync, which must be the same.
func (s *site) state(op operation) (state string) {
	s.t.Helper()
	status := s.m.Status()
	s.must(s.m.Close())
	for _, b := range status.Backends {
		for _, d := range s.disks {
			if d.name != b.Name || d.name == op.damaged || b.State != raidstorage.StateInSync {
				continue
			}
			bare, err := d.bare(s.ctx)
			s.must(err)
			text, err := recordsText(s.ctx, reachable(bare.(storage.RecordIterator).CurrentRecords(s.ctx, 0)))
			s.must(err)
			s.must(bare.Close())
			if state != "" && text != state {
				s.t.Errorf("%s holds\n%s\nbut another backend in sync\n%s", d.name, text, state)
			}
			state = text
		}
	}
	return state
}

// reachable omits the garbage, which a backend keeps if its pack fails.
func reachable(records iter.Seq2[storage.Record, error]) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for r, err := range records {
			if (err != nil || r.OID != garbage) && !yield(r, err) {
				return
			}
		}
	}
}
