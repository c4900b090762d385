package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/openargs"
	"github.com/zeoraid/raidstorage/internal/mirror/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// logPeers offers storages as the other copies of a log. A nil storage is unreachable.
type logPeers struct {
	copies []*filestorage.Storage
	faults []heal.Fault
}

func (p *logPeers) Report(f heal.Fault) { p.faults = append(p.faults, f) }

func (p *logPeers) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for _, s := range p.copies {
			if s == nil && !yield(nil, errors.New("no route")) || s != nil && !yield(s, nil) {
				return
			}
		}
	}
}

// pendingSector fails the reads of one block until it is written, as a disk does.
type pendingSector struct {
	filestorage.File
	at atomic.Int64
}

func (f *pendingSector) ReadAt(b []byte, off int64) (int, error) {
	if at := f.at.Load(); at >= 0 && off < at+logfile.BlockSize && at < off+int64(len(b)) {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(b, off)
}

func (f *pendingSector) WriteAt(b []byte, off int64) (int, error) {
	f.at.CompareAndSwap(off, -1)
	return f.File.WriteAt(b, off)
}

// checkedLog is a storage that checks its reads.
type checkedLog struct {
	*filestorage.Storage
	logPeers
	t      *testing.T
	path   string
	opts   filestorage.Options
	sector pendingSector
}

func newCheckedLog(t *testing.T, durability filestorage.Durability) *checkedLog {
	l := &checkedLog{t: t, path: filepath.Join(t.TempDir(), "Data.fs"), opts: filestorage.Options{Durability: durability}}
	l.sector.at.Store(-1)
	l.must(l.open())
	return l
}

func (l *checkedLog) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *checkedLog) open() error {
	s, err := filestorage.OpenWith(openargs.WithPeers(l.t.Context(), &l.logPeers), l.path, l.opts, func(f filestorage.File) filestorage.File {
		l.sector.File = f
		return &l.sector
	})
	if err == nil {
		l.Storage = s
		l.t.Cleanup(func() { _ = s.Close() })
	}
	return err
}

func (l *checkedLog) restart(meanwhile func()) {
	l.t.Helper()
	l.must(l.Close())
	meanwhile()
	l.must(l.open())
}

func (l *checkedLog) write(off int, b []byte) {
	f, err := os.OpenFile(l.path, os.O_WRONLY, 0)
	l.must(err)
	_, err = f.WriteAt(b, int64(off))
	l.must(errors.Join(err, f.Close()))
}

func (l *checkedLog) rot(text string) {
	l.write(bytes.Index(read(l.t, l.path), []byte(text)), []byte("#"))
}

// edit commits n transactions that create, change, delete and undo objects.
func (l *checkedLog) edit(rng *rand.Rand, n int) {
	ctx := l.t.Context()
	serials, last := make(map[storage.OID]storage.TID), storage.TID(0)
	var changed []storage.OID
	for i := range n {
		txn, err := l.Begin(ctx, storage.Meta{Description: fmt.Append(nil, "edit ", i)})
		l.must(err)
		switch kind := rng.IntN(12); {
		case kind == 0 && last != 0:
			l.must(txn.(storage.UndoTxn).Undo(ctx, last))
		case kind == 1 && last != 0:
			changed = changed[:1]
			l.must(txn.Delete(ctx, changed[0], last))
		default:
			changed = nil
			for _, oid := range rng.Perm(n)[:1+rng.IntN(4)] {
				data := make([]byte, 1+rng.IntN([]int{100, 400, 400, 400, 400, 400, 400, 9000}[rng.IntN(8)]))
				for i := range data {
					data[i] = byte(rng.Uint32())
				}
				changed = append(changed, storage.OID(oid))
				l.must(txn.Store(ctx, storage.OID(oid), serials[storage.OID(oid)], data))
			}
		}
		_, err = txn.Vote(ctx)
		l.must(err)
		last, err = txn.Finish(ctx)
		l.must(err)
		for _, oid := range changed {
			serials[oid] = last
		}
	}
}

// replica returns a copy of l. Each has the other as its peer.
func (l *checkedLog) replica() *checkedLog {
	ctx, to := l.t.Context(), newCheckedLog(l.t, filestorage.Sync)
	filestorage.SetSettleAfter(to.Storage, 20)
	for t, err := range l.Iterate(ctx, 0, storage.MaxTID) {
		l.must(err)
		t.Deferred = true
		txn, err := to.Begin(ctx, t.Meta)
		l.must(err)
		for rec, err := range t.Records {
			l.must(errors.Join(err, txn.Restore(ctx, rec)))
		}
		_, err = txn.Vote(ctx)
		l.must(err)
		_, err = txn.Finish(ctx)
		l.must(err)
	}
	l.must(to.Flush(ctx))
	l.copies, to.copies = []*filestorage.Storage{to.Storage}, []*filestorage.Storage{l.Storage}
	return to
}

// contents returns a digest of what an iteration reads.
func (l *checkedLog) contents() (uint32, error) {
	h := crc32.NewIEEE()
	for t, err := range l.Iterate(l.t.Context(), 0, storage.MaxTID) {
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

func (l *checkedLog) wantData(oid storage.OID, want string) {
	l.t.Helper()
	if rev, err := l.LoadBefore(l.t.Context(), oid, storage.MaxTID); string(rev.Data) != want {
		l.t.Errorf("object %v is %.40q, %v; want %.40q", oid, rev.Data, err, want)
	}
}

func (l *checkedLog) coverage() sumkeeper.Coverage {
	c, err := sumkeeper.Of(l.Storage).Coverage(l.t.Context())
	l.must(err)
	return c
}

func (l *checkedLog) adopt(a sumkeeper.Verification) {
	a.Through = uint64(storage.MaxTID)
	for done := (sumkeeper.Progress{}); !done.Done; {
		var err error
		done, err = sumkeeper.Of(l.Storage).AdoptVerified(l.t.Context(), a, done.Cursor)
		l.must(err)
	}
}

// asOtherProgram changes the closed file as a program does that knows nothing of the sums.
func (l *checkedLog) asOtherProgram(change func(*filestorage.Storage)) {
	sums := read(l.t, l.path+".sums")
	s := openFor(l.t, l.path, filestorage.Options{Durability: filestorage.NoSync})
	change(s)
	l.must(errors.Join(s.Close(), os.WriteFile(l.path+".sums", sums, 0o600)))
}

// Without rule Q2: an iteration yields what the disk returns, and a load follows a damaged pointer.
func TestEveryBlockIsRebuiltFromACopyWithOtherBytes(t *testing.T) {
	t.Parallel()
	allTried, allLeft := 0, 0
	for seed := range uint64(sized(8, 1)) {
		for _, origin := range []string{"committed", "without checksums", "copied", "packed", "copy of packed", "alone packed"} {
			rng := rand.New(rand.NewPCG(seed+2, 1))
			l := newCheckedLog(t, map[bool]filestorage.Durability{true: filestorage.NoSync}[origin == "without checksums"])
			l.edit(rng, 50)
			if origin == "alone packed" { // as a backup is not
				l.replica()
			}
			if strings.HasSuffix(origin, "packed") {
				recent, err := l.UndoLog(t.Context(), 20, 1, nil)
				l.must(errors.Join(err, l.Pack(t.Context(), storage.PackOptions{Through: recent[0].TID})))
				l.restart(func() {})
			}
			if strings.HasPrefix(origin, "cop") {
				l = l.replica()
			} else if l.copies == nil {
				l.replica()
			}
			tried, left := l.damageEachBlock(rng, fmt.Sprint(origin, ", seed ", seed))
			allTried, allLeft = allTried+tried, allLeft+left
		}
	}
	if t.Logf("%d of %d damages need a resync", allLeft, allTried); allLeft > allTried/50 {
		t.Fail()
	}
}

func (l *checkedLog) damageEachBlock(rng *rand.Rand, name string) (tried, left int) {
	intact := read(l.t, l.path)
	want, err := l.contents()
	l.must(err)
	for off := 0; off < len(intact); off += logfile.BlockSize {
		n := min(logfile.BlockSize, len(intact)-off)
		for _, kind := range []string{"flipped", "zeroed", "misplaced", "unreadable", "three zeroed"} {
			switch at := off + rng.IntN(n); kind {
			case "flipped":
				l.write(at, []byte{intact[at] ^ 1<<rng.IntN(8)})
			case "zeroed":
				l.write(off, make([]byte, n))
			case "misplaced":
				l.write(off, intact[rng.IntN(len(intact)/logfile.BlockSize)*logfile.BlockSize:][:n])
			case "unreadable":
				l.sector.at.Store(int64(off))
			default:
				l.write(off, make([]byte, min(3*n, len(intact)-off)))
			}
			got, err := l.contents()
			if tried++; got == want && bytes.Equal(read(l.t, l.path), intact) && l.sector.at.Load() < 0 {
				continue
			}
			// Too many unknown footers and pointers in a lost block leave it to a resync.
			needsResync := errtype.Is[*storage.CorruptError](err) && l.faults[len(l.faults)-1].Outcome == heal.Unrepairable
			nothingUnknown := kind == "flipped" && !strings.HasPrefix(name, "alone")
			if left++; !needsResync || nothingUnknown {
				l.t.Errorf("%s: %s block at %d is not repaired: %v", name, kind, off, err)
			}
			l.restart(func() { l.write(0, intact); l.sector.at.Store(-1) })
		}
	}
	return tried, left
}

// accounts returns a log without transaction checksums, in which objects 1 and 2 share a block, and its copy.
func accounts(t *testing.T) (l, other *checkedLog) {
	l = newCheckedLog(t, filestorage.NoSync)
	put(t, l.Storage, 8, strings.Repeat("a", 9000))
	put(t, l.Storage, 1, "first balance")
	put(t, l.Storage, 2, "second balance")
	put(t, l.Storage, 9, strings.Repeat("z", 9000))
	return l, l.replica()
}

// Without rule Q3: the damaged record of the other copy overwrites an intact one.
func TestCopiesWithDifferentDamageRepairEachOther(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	l.rot("first")
	other.rot("second")
	other.write(len(read(t, other.path))-100, make([]byte, 100)) // every search begins there
	for _, s := range []*checkedLog{l, other} {
		s.wantData(1, "first balance")
		s.wantData(2, "second balance")
	}
}

func TestCopiesWithDifferentBlocksOfOneTransactionLostRepairEachOther(t *testing.T) {
	t.Parallel()
	const objects = 2000
	l := newCheckedLog(t, filestorage.NoSync)
	_, err := storage.Update(t.Context(), l.Storage, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := range storage.OID(objects) {
			err = errors.Join(err, txn.Store(t.Context(), oid, 0, []byte(oid.String())))
		}
		return err
	})
	l.must(err)
	both := []*checkedLog{l, l.replica()}
	for i := 1; i < 8; i++ {
		both[i%2].write(3*i*logfile.BlockSize, make([]byte, logfile.BlockSize))
	}
	for i := 0; i < 2*objects && !t.Failed(); i++ {
		oid := storage.OID(objects - 1 - i%objects)
		both[i/objects].wantData(oid, oid.String())
	}
}

func TestLoadFailsWhileACopyIsUnreachable(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	l.rot("first")
	l.copies[0] = nil
	if rev, err := l.LoadBefore(t.Context(), 1, storage.MaxTID); !errtype.Is[*storage.UnavailableError](err) {
		t.Errorf("got %q, %v", rev.Data, err)
	}
	l.copies[0] = other.Storage
	l.wantData(1, "first balance")
}

func TestDamageWithoutAnIntactCopyIsServedButNeverHidden(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	put(t, l.Storage, 9, "replaced")
	l.copies = nil
	l.rot("first")
	l.wantData(1, "#irst balance")
	rev, _ := l.LoadBefore(t.Context(), 1, storage.MaxTID)
	for txn, err := range l.Iterate(t.Context(), rev.Serial, rev.Serial) {
		if l.must(err); !checksum.IsDamaged(uint64(txn.TID), txn.Extension) || l.faults[0].Outcome != heal.Lost {
			t.Errorf("a copy would look intact; faults: %v", l.faults)
		}
	}
	pack := storage.PackOptions{Through: storage.MaxTID}
	for _, oid := range []storage.OID{8, 2, 9, 1} { // all that share the block
		if err := l.Pack(t.Context(), pack); !errtype.Is[*storage.CorruptError](err) {
			t.Fatalf("pack before object %v is accepted: %v", oid, err)
		}
		history, err := l.History(t.Context(), oid, 2)
		l.must(errors.Join(err, txlink.CertifierOf[storage.Storage](l.Storage).Certify(t.Context(), uint64(history[len(history)-1].TID))))
	}
	sums := read(t, l.path+".sums") // as a crash leaves them
	l.restart(func() { l.must(os.WriteFile(l.path+".sums", sums, 0o600)) })
	l.must(l.Pack(t.Context(), pack))
}

func TestDamageOnEveryCopyCanBeAcceptedOnEach(t *testing.T) {
	t.Parallel()
	synctest.Test(t, acceptOnEach) // no time passes, so each read asks the peers again
}

func acceptOnEach(t *testing.T) {
	_, l := accounts(t)
	both := []*checkedLog{l, l.replica()}
	for _, s := range both {
		s.rot("first")
	}
	for _, s := range both {
		s.wantData(1, "#irst balance")
	}
	rev, _ := l.LoadBefore(t.Context(), 1, storage.MaxTID)
	for _, s := range both {
		s.must(txlink.CertifierOf[storage.Storage](s.Storage).Certify(t.Context(), uint64(rev.Serial)))
		s.faults = nil
		if s.wantData(1, "#irst balance"); len(s.faults) > 0 {
			t.Errorf("faults: %v", s.faults)
		}
	}
}

func TestBadSectorDoesNotPreventAnOpen(t *testing.T) {
	t.Parallel()
	_, l := accounts(t)
	for off := 0; off < len(read(t, l.path)); off += logfile.BlockSize {
		l.restart(func() { l.sector.at.Store(int64(off)) })
		_, err := l.contents()
		l.must(errors.Join(err, l.Check(t.Context())))
	}
}

func TestIndexFromADamagedBlockEndsWithItsRepair(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	put(t, l.Storage, 1, "newer balance")
	other := l.replica()
	l.copies = nil
	l.restart(func() {
		l.write(bytes.Index(read(t, l.path), []byte("newer"))-35, []byte{5}) // the oid
		l.must(os.Remove(l.path + ".index"))
	})
	l.copies = append(l.copies, other.Storage)
	if l.Check(t.Context()) == nil {
		t.Error("a mirror would keep reading the old revision")
	}
	l.restart(func() {})
	l.wantData(1, "newer balance")
}

func TestDamageWhileClosedIsRepaired(t *testing.T) {
	t.Parallel()
	for _, withIndex := range []bool{true, false} {
		l, _ := accounts(t)
		intact := read(t, l.path)
		oid := bytes.Index(intact, []byte("first")) - 35
		for _, at := range []int{0, oid, len(intact) - 1, bytes.Index(intact, []byte("zzz")) - 58} {
			l.restart(func() {
				if l.write(at, []byte{intact[at] ^ 4}); !withIndex {
					l.must(os.Remove(l.path + ".index"))
				}
			})
			l.wantData(1, "first balance")
			if _, err := l.contents(); !bytes.Equal(read(t, l.path), intact) {
				t.Fatalf("index %v: byte %d is not repaired: %v", withIndex, at, err)
			}
		}
	}
}

// Without rule Q1: the sums include an aborted transaction or the status 'c', and intact blocks fail them.
func TestSumsFollowAbortsTruncationsAndCrashes(t *testing.T) {
	t.Parallel()
	l := newCheckedLog(t, filestorage.Sync)
	first := put(t, l.Storage, 1, "first balance")
	txn, err := l.Begin(t.Context(), storage.Meta{})
	l.must(errors.Join(err, txn.Store(t.Context(), 2, 0, make([]byte, 9000))))
	_, err = txn.Vote(t.Context())
	l.must(errors.Join(err, txn.Abort(t.Context())))
	l.must(l.TruncateAfter(t.Context(), first, put(t, l.Storage, 3, "truncated")))
	sums := read(t, l.path+".sums")
	put(t, l.Storage, 4, strings.Repeat("after the save", 1000))
	_, err = l.LoadBefore(heal.WithMode(t.Context(), heal.Strict), 4, storage.MaxTID)
	l.must(err)
	l.replica()
	l.restart(func() { l.must(errors.Join(os.Remove(l.path+".index"), os.WriteFile(l.path+".sums", sums, 0o600))) })
	if c := l.coverage(); c.Covered != c.Bytes || c.UncomparedImport {
		t.Errorf("coverage: %+v", c)
	}
	l.rot("first")
	l.wantData(1, "first balance")
}

// Without rule Q4: after Python's pack, every block of a healthy file fails its sum.
func TestChangesByOtherProgramsRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*checkedLog, *filestorage.Storage){
		"appended": func(_ *checkedLog, s *filestorage.Storage) { put(t, s, 3, "more") },
		"packed and grown": func(l *checkedLog, s *filestorage.Storage) {
			put(t, s, 8, strings.Repeat("b", 20000))
			l.must(s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}))
		},
		"last transaction replaced": func(l *checkedLog, s *filestorage.Storage) {
			last, _ := s.LastTID(t.Context())
			l.must(s.TruncateAfter(t.Context(), last-1, last))
			put(t, s, 9, strings.Repeat("z", 9000))
		},
		"new marker": func(l *checkedLog, s *filestorage.Storage) { put(t, s, 3, "more"); l.write(0, []byte("FS21")) },
	} {
		l, _ := accounts(t)
		l.restart(func() { l.asOtherProgram(func(s *filestorage.Storage) { change(l, s) }) })
		l.restart(func() {})
		if _, err := l.contents(); err != nil || len(l.faults) > 0 || !l.coverage().UncomparedImport {
			t.Errorf("%s: %v, faults %v, %+v", name, err, l.faults, l.coverage())
		}
		if name == "appended" { // even the block in which the other program began
			l.write(bytes.LastIndex(read(t, l.path), []byte("zzz")), []byte("#"))
			l.wantData(9, strings.Repeat("z", 9000))
		}
	}
}

// Without rule Q5: data that no second copy has confirmed counts as checked.
func TestOnlyConfirmedTransactionsAreAdopted(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	for _, s := range []*checkedLog{l, other} {
		s.restart(func() {
			sums := read(t, s.path+".sums")
			sums[len(sums)/3] ^= 1
			s.must(os.WriteFile(s.path+".sums", sums, 0o600))
		})
		s.adopt(sumkeeper.Verification{})
	}
	if plain, summed := l.coverage(), other.coverage(); plain.Covered > 4 || summed.Covered != summed.Bytes {
		t.Errorf("without checksums: %+v; with them: %+v", plain, summed)
	}
	rev, _ := l.LoadBefore(t.Context(), 1, storage.MaxTID)
	if l.adopt(sumkeeper.Verification{Agreed: true, Except: []uint64{uint64(rev.Serial)}}); l.coverage().Covered == l.coverage().Bytes {
		t.Error("a transaction that differs was adopted")
	}
	l.adopt(sumkeeper.Verification{Agreed: true})
	l.copies[0] = other.Storage
	l.restart(func() { l.rot("first") })
	l.wantData(1, "first balance")
}

func TestUnreadableLogCanBeSetAsideForAResync(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	l.copies[0] = nil
	l.sector.at.Store(0)
	last, _ := l.LastTID(t.Context())
	l.must(l.TruncateAfter(t.Context(), 0, last))
	if !bytes.Contains(read(t, l.path+".tr0"), []byte("first balance")) {
		t.Error("the readable data was not saved")
	}
	put(t, l.Storage, 1, "again")
	l.restart(func() {})
	l.wantData(1, "again")
}
