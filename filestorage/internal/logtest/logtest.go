// Package logtest has a storage whose log tests can damage, and the copies that repair it. The tests of package
// filestorage share it with those of package rebuild.
package logtest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// Peers offers storages as the other copies of a log. A nil storage is unreachable.
type Peers struct {
	Copies []*filestorage.Storage
	Faults []heal.Fault
}

// Report records a fault.
func (p *Peers) Report(f heal.Fault) { p.Faults = append(p.Faults, f) }

// Sources yields the copies.
func (p *Peers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for _, s := range p.Copies {
			if s == nil && !yield(nil, errors.New("no route")) || s != nil && !yield(s, nil) {
				return
			}
		}
	}
}

// Log is a storage that checks its reads.
type Log struct {
	*filestorage.Storage
	Peers
	T      *testing.T
	Path   string
	Opts   filestorage.Options
	Opener func(context.Context, string, filestorage.Options) (*filestorage.Storage, error) // nil means filestorage.Open
}

// New returns an empty log.
func New(t *testing.T, durability filestorage.Durability) *Log {
	l := new(Log)
	l.Create(t, durability)
	return l
}

// Create opens an empty file in a new directory.
func (l *Log) Create(t *testing.T, durability filestorage.Durability) {
	l.T, l.Path, l.Opts = t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: durability}
	l.Must(l.Open())
}

// Must ends the test on an error.
func (l *Log) Must(err error) {
	l.T.Helper()
	if err != nil {
		l.T.Fatal(err)
	}
}

// Open opens the file, and closes it when the test ends.
func (l *Log) Open() error {
	open := filestorage.Open
	if l.Opener != nil {
		open = l.Opener
	}
	s, err := open(openargs.WithPeers(l.T.Context(), &l.Peers), l.Path, l.Opts)
	if err == nil {
		l.Storage = s
		l.T.Cleanup(func() { _ = s.Close() })
	}
	return err
}

// Restart closes the storage, calls meanwhile, and opens it again.
func (l *Log) Restart(meanwhile func()) {
	l.T.Helper()
	l.Must(l.Close())
	meanwhile()
	l.Must(l.Open())
}

// Write overwrites bytes of the file.
func (l *Log) Write(off int, b []byte) {
	f, err := os.OpenFile(l.Path, os.O_WRONLY, 0)
	l.Must(err)
	_, err = f.WriteAt(b, int64(off))
	l.Must(errors.Join(err, f.Close()))
}

// Rot replaces the first byte of text in the file with '#'.
func (l *Log) Rot(text string) {
	l.Write(bytes.Index(filefixture.Read(l.T, l.Path), []byte(text)), []byte("#"))
}

// Replica returns a copy of l. Each has the other as its peer.
func (l *Log) Replica() *Log {
	to := New(l.T, filestorage.Sync)
	l.CopyTo(to)
	return to
}

// CopyTo copies the transactions to an empty log, and makes each the peer of the other.
func (l *Log) CopyTo(to *Log) {
	ctx := l.T.Context()
	for t, err := range l.Iterate(ctx, 0, storage.MaxTID) {
		l.Must(err)
		t.Deferred = true
		txn, err := to.Begin(ctx, t.Meta)
		l.Must(err)
		for rec, err := range t.Records {
			l.Must(errors.Join(err, txn.Restore(ctx, rec)))
		}
		_, err = txn.Vote(ctx)
		l.Must(err)
		_, err = txn.Finish(ctx)
		l.Must(err)
	}
	l.Must(to.Flush(ctx))
	l.Copies, to.Copies = []*filestorage.Storage{to.Storage}, []*filestorage.Storage{l.Storage}
}

// Contents returns a digest of what an iteration reads.
func (l *Log) Contents() (uint32, error) {
	h := crc32.NewIEEE()
	for t, err := range l.Iterate(l.T.Context(), 0, storage.MaxTID) {
		if err != nil {
			return 0, err
		}
		fmt.Fprint(h, t.TID, t.Description, t.Extension)
		for rec, err := range t.Records {
			if err != nil {
				return 0, err
			}
			fmt.Fprint(h, rec.OID, string(rec.Data))
		}
	}
	return h.Sum32(), nil
}

// WantData checks the current data of oid.
func (l *Log) WantData(oid storage.OID, want string) {
	l.T.Helper()
	if rev, err := l.LoadBefore(l.T.Context(), oid, storage.MaxTID); string(rev.Data) != want {
		l.T.Errorf("object %v is %.40q, %v; want %.40q", oid, rev.Data, err, want)
	}
}

// WantDamaged checks that a load of oid fails, and that a copy gets the given data.
func (l *Log) WantDamaged(oid storage.OID, want string) storage.Revision {
	l.T.Helper()
	if rev, err := storage.Load(l.T.Context(), l.Storage, oid); !heal.IsConfined(err) {
		l.T.Errorf("the load of object %v returns %.40q, %v", oid, rev.Data, err)
	}
	rev, err := storage.Load(heal.ForCopy(l.T.Context()), l.Storage, oid)
	if string(rev.Data) != want {
		l.T.Errorf("a copy of object %v gets %.40q, %v; want %.40q", oid, rev.Data, err, want)
	}
	return rev
}

// Coverage returns how much of the log has sums.
func (l *Log) Coverage() sumkeeper.Coverage {
	c, err := native.Of(l.Storage).Sums.Coverage(l.T.Context())
	l.Must(err)
	return c
}

// Adopt gives sums to all that a verification has confirmed.
func (l *Log) Adopt(a sumkeeper.Verification) {
	a.Through = uint64(storage.MaxTID)
	for done := (sumkeeper.Progress{}); !done.Done; {
		var err error
		done, err = native.Of(l.Storage).Sums.AdoptVerified(l.T.Context(), a, done.Cursor)
		l.Must(err)
	}
}

// AsOtherProgram changes the closed file as a program does that knows nothing of the sums.
func (l *Log) AsOtherProgram(change func(*filestorage.Storage)) {
	sums := filefixture.Read(l.T, l.Path+".sums")
	s := filefixture.Open(l.T, l.Path, filestorage.Options{Durability: filestorage.NoSync})
	change(s)
	l.Must(errors.Join(s.Close(), os.WriteFile(l.Path+".sums", sums, 0o600)))
}

// PutAccounts commits four objects, of which 1 and 2 share a block.
func (l *Log) PutAccounts() {
	filefixture.Put(l.T, l.Storage, 8, strings.Repeat("a", 9000))
	filefixture.Put(l.T, l.Storage, 1, "first balance")
	filefixture.Put(l.T, l.Storage, 2, "second balance")
	filefixture.Put(l.T, l.Storage, 9, strings.Repeat("z", 9000))
}

// ExhaustSetAside makes it seem that repairs of the file at path have reached their limit.
func ExhaustSetAside(t *testing.T, path string) {
	t.Helper()
	filefixture.Write(t, path+".damaged0", nil)
	if err := os.Truncate(path+".damaged0", setaside.Limit); err != nil {
		t.Fatal(err)
	}
}

// RegionBlocks is the length of Region in blocks.
const RegionBlocks = 40

// Region returns the data of an object that spans many blocks.
func Region() string { return strings.Repeat("0123456789abcdef", RegionBlocks*logfile.BlockSize/16) }
