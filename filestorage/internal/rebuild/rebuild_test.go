package rebuild_test

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/storage"
)

// Without rule Q3: the damaged record of the other copy overwrites an intact one.
func TestCopiesWithDifferentDamageRepairEachOther(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	l.Rot("first")
	other.Rot("second")
	other.Write(len(filefixture.Read(t, other.Path))-100, make([]byte, 100)) // every search begins there
	for _, s := range []*logtest.Log{l, other} {
		s.WantData(1, "first balance")
		s.WantData(2, "second balance")
	}
}

func TestCopiesWithDifferentBlocksOfOneTransactionLostRepairEachOther(t *testing.T) {
	t.Parallel()
	const objects = 2000
	l := logtest.New(t, filestorage.NoSync)
	_, err := storage.Update(t.Context(), l.Storage, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := range storage.OID(objects) {
			err = errors.Join(err, txn.Store(t.Context(), oid, 0, []byte(oid.String())))
		}
		return err
	})
	l.Must(err)
	both := []*logtest.Log{l, l.Replica()}
	for i := 1; i < 8; i++ {
		both[i%2].Write(3*i*logfile.BlockSize, make([]byte, logfile.BlockSize))
	}
	for i := 0; i < 2*objects && !t.Failed(); i++ {
		oid := storage.OID(objects - 1 - i%objects)
		both[i/objects].WantData(oid, oid.String())
	}
}

func TestLoadFailsWhileACopyIsUnreachable(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	l.Rot("first")
	l.Copies[0] = nil
	if rev, err := l.LoadBefore(t.Context(), 1, storage.MaxTID); !errtype.Is[*storage.UnavailableError](err) {
		t.Errorf("got %q, %v", rev.Data, err)
	}
	l.Copies[0] = other.Storage
	l.WantData(1, "first balance")
}

func TestDamageWithoutAnIntactCopyIsCopiedButNeverHidden(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	filefixture.Put(t, l.Storage, 9, "replaced")
	l.Copies = nil
	l.Rot("first")
	rev := l.WantDamaged(1, "#irst balance")
	for txn, err := range l.Iterate(t.Context(), rev.Serial, rev.Serial) {
		if l.Must(err); !checksum.IsDamaged(uint64(txn.TID), txn.Extension) || l.Faults[0].Outcome != heal.Lost {
			t.Errorf("a copy would look intact; faults: %v", l.Faults)
		}
	}
	pack := storage.PackOptions{Through: storage.MaxTID}
	for _, oid := range []storage.OID{8, 2, 9, 1} { // all that share the block
		if err := l.Pack(t.Context(), pack); !errtype.Is[*storage.CorruptError](err) {
			t.Fatalf("pack before object %v is accepted: %v", oid, err)
		}
		history, err := l.History(t.Context(), oid, 2)
		l.Must(errors.Join(err, native.Of(l.Storage).Certifier.Certify(t.Context(), history[len(history)-1].TID)))
	}
	sums := filefixture.Read(t, l.Path+".sums") // as a crash leaves them
	l.Restart(func() { l.Must(os.WriteFile(l.Path+".sums", sums, 0o600)) })
	l.Must(l.Pack(t.Context(), pack))
}

func TestDamageOnEveryCopyCanBeAcceptedOnEach(t *testing.T) {
	t.Parallel()
	synctest.Test(t, acceptOnEach) // no time passes, so each read asks the peers again
}

func acceptOnEach(t *testing.T) {
	_, l := accounts(t)
	both := []*logtest.Log{l, l.Replica()}
	for _, s := range both {
		s.Rot("first")
	}
	rev := both[0].WantDamaged(1, "#irst balance")
	both[1].WantDamaged(1, "#irst balance")
	for _, s := range both {
		s.Must(native.Of(s.Storage).Certifier.Certify(t.Context(), rev.Serial))
		s.Faults = nil
		if s.WantData(1, "#irst balance"); len(s.Faults) > 0 {
			t.Errorf("faults: %v", s.Faults)
		}
	}
}

func TestIndexFromADamagedBlockEndsWithItsRepair(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	filefixture.Put(t, l.Storage, 1, "newer balance")
	other := l.Replica()
	l.Copies = nil
	l.Restart(func() {
		l.Write(bytes.Index(filefixture.Read(t, l.Path), []byte("newer"))-35, []byte{5}) // the oid
		l.Must(os.Remove(l.Path + ".index"))
	})
	l.Copies = append(l.Copies, other.Storage)
	if l.Check(t.Context()) == nil {
		t.Error("a mirror would keep reading the old revision")
	}
	l.Restart(func() {})
	l.WantData(1, "newer balance")
}

func TestDamageWhileClosedIsRepaired(t *testing.T) {
	t.Parallel()
	for _, withIndex := range []bool{true, false} {
		l, _ := accounts(t)
		intact := filefixture.Read(t, l.Path)
		oid := bytes.Index(intact, []byte("first")) - 35
		for _, at := range []int{0, oid, len(intact) - 1, bytes.Index(intact, []byte("zzz")) - 58} {
			l.Restart(func() {
				if l.Write(at, []byte{intact[at] ^ 4}); !withIndex {
					l.Must(os.Remove(l.Path + ".index"))
				}
			})
			l.WantData(1, "first balance")
			if _, err := l.Contents(); !bytes.Equal(filefixture.Read(t, l.Path), intact) {
				t.Fatalf("index %v: byte %d is not repaired: %v", withIndex, at, err)
			}
		}
	}
}

// Without rule Q1: the sums include an aborted transaction or the status 'c', and intact blocks fail them.
func TestSumsFollowAbortsTruncationsAndCrashes(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.Sync)
	first := filefixture.Put(t, l.Storage, 1, "first balance")
	txn, err := l.Begin(t.Context(), storage.Meta{})
	l.Must(errors.Join(err, txn.Store(t.Context(), 2, 0, make([]byte, 9000))))
	_, err = txn.Vote(t.Context())
	l.Must(errors.Join(err, txn.Abort(t.Context())))
	l.Must(l.TruncateAfter(t.Context(), first, filefixture.Put(t, l.Storage, 3, "truncated")))
	sums := filefixture.Read(t, l.Path+".sums")
	filefixture.Put(t, l.Storage, 4, strings.Repeat("after the save", 1000))
	_, err = l.LoadBefore(heal.WithMode(t.Context(), heal.Strict), 4, storage.MaxTID)
	l.Must(err)
	l.Replica()
	l.Restart(func() { l.Must(errors.Join(os.Remove(l.Path+".index"), os.WriteFile(l.Path+".sums", sums, 0o600))) })
	if c := l.Coverage(); c.Covered != c.Bytes || c.UncomparedImport {
		t.Errorf("coverage: %+v", c)
	}
	l.Rot("first")
	l.WantData(1, "first balance")
}

// Without rule Q4: after Python's pack, every block of a healthy file fails its sum.
func TestChangesByOtherProgramsRaiseNoAlarm(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*logtest.Log, *filestorage.Storage){
		"appended": func(_ *logtest.Log, s *filestorage.Storage) { filefixture.Put(t, s, 3, "more") },
		"packed and grown": func(l *logtest.Log, s *filestorage.Storage) {
			filefixture.Put(t, s, 8, strings.Repeat("b", 20000))
			l.Must(s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}))
		},
		"last transaction replaced": func(l *logtest.Log, s *filestorage.Storage) {
			last, _ := s.LastTID(t.Context())
			l.Must(s.TruncateAfter(t.Context(), last-1, last))
			filefixture.Put(t, s, 9, strings.Repeat("z", 9000))
		},
		"new marker": func(l *logtest.Log, s *filestorage.Storage) {
			filefixture.Put(t, s, 3, "more")
			l.Write(0, []byte("FS21"))
		},
	} {
		l, _ := accounts(t)
		l.Restart(func() { l.AsOtherProgram(func(s *filestorage.Storage) { change(l, s) }) })
		l.Restart(func() {})
		if _, err := l.Contents(); err != nil || len(l.Faults) > 0 || !l.Coverage().UncomparedImport {
			t.Errorf("%s: %v, faults %v, %+v", name, err, l.Faults, l.Coverage())
		}
		if name == "appended" { // even the block in which the other program began
			l.Write(bytes.LastIndex(filefixture.Read(t, l.Path), []byte("zzz")), []byte("#"))
			l.WantData(9, strings.Repeat("z", 9000))
		}
	}
}

// Without rule Q5: data that no second copy has confirmed counts as checked.
func TestOnlyConfirmedTransactionsAreAdopted(t *testing.T) {
	t.Parallel()
	l, other := accounts(t)
	for _, s := range []*logtest.Log{l, other} {
		s.Restart(func() {
			sums := filefixture.Read(t, s.Path+".sums")
			sums[len(sums)/3] ^= 1
			s.Must(os.WriteFile(s.Path+".sums", sums, 0o600))
		})
		s.Adopt(sumkeeper.Verification{})
	}
	if plain, summed := l.Coverage(), other.Coverage(); plain.Covered > 4 || summed.Covered != summed.Bytes {
		t.Errorf("without checksums: %+v; with them: %+v", plain, summed)
	}
	rev, _ := l.LoadBefore(t.Context(), 1, storage.MaxTID)
	if l.Adopt(sumkeeper.Verification{Agreed: true, Except: []uint64{uint64(rev.Serial)}}); l.Coverage().Covered == l.Coverage().Bytes {
		t.Error("a transaction that differs was adopted")
	}
	l.Adopt(sumkeeper.Verification{Agreed: true})
	l.Copies[0] = other.Storage
	l.Restart(func() { l.Rot("first") })
	l.WantData(1, "first balance")
}

// accounts returns a log without transaction checksums, in which objects 1 and 2 share a block, and its copy.
func accounts(t *testing.T) (l, other *logtest.Log) {
	l = logtest.New(t, filestorage.NoSync)
	l.PutAccounts()
	return l, l.Replica()
}
