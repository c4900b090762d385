package logfile

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// faultyFile fails the calls that have an error set, and records the contents at its last fsync.
type faultyFile struct {
	vfs.File
	readErr, syncErr error
	writeErr         func(b []byte) error
	durable          []byte
}

func (f *faultyFile) ReadAt(b []byte, off int64) (int, error) {
	if f.readErr != nil {
		return 0, f.readErr
	}
	return f.File.ReadAt(b, off)
}

func (f *faultyFile) WriteAt(b []byte, off int64) (int, error) {
	if f.writeErr != nil && f.writeErr(b) != nil {
		return 0, f.writeErr(b)
	}
	return f.File.WriteAt(b, off)
}

func (f *faultyFile) Sync() error {
	f.durable, _ = io.ReadAll(io.NewSectionReader(f.File, 0, 1<<30))
	return f.syncErr
}

func failWith(err error) func([]byte) error { return func([]byte) error { return err } }

// checkedLog is a file of three blocks and a part. It is its own Rebuilder, which supplies the bytes of good.
type checkedLog struct {
	*File
	t         *testing.T
	good      []byte
	faults    *faultyFile
	meanwhile func() // runs during a rebuild
	keepErr   error
	setAside  []setaside.Block
}

const checkedSize = 3*BlockSize + 100

// newUnsummedLog returns a log that another program has written.
func newUnsummedLog(t *testing.T) *checkedLog {
	l := newEmptyLog(t)
	l.must(l.WriteAhead(l.good, 0))
	l.Commit(checkedSize, 1)
	return l
}

func newCheckedLog(t *testing.T) *checkedLog {
	l := newEmptyLog(t)
	l.must(l.AppendCopied(l.good, 0, false))
	l.Commit(checkedSize, 1)
	return l
}

func newEmptyLog(t *testing.T) *checkedLog {
	l := &checkedLog{t: t, good: bytes.Repeat([]byte("0123456789"), checkedSize)[:checkedSize], meanwhile: func() {}}
	log := New(filepath.Join(t.TempDir(), "Data.fs"), false, diskguard.NoTimeout)
	f, _, err := log.Open(OpenOptions{Create: 0o600})
	l.must(err)
	t.Cleanup(func() { log.Wait(); _ = log.Close() })
	l.File, l.faults = f, &faultyFile{File: f.raw}
	f.raw = l.faults
	f.Check(l)
	return l
}

// bypassNothing makes all reads and fsyncs pass through l.faults.
func (l *checkedLog) bypassNothing() {
	l.direct.Close()
	l.disk, l.cache, l.direct = nil, nil, nil
}

func (l *checkedLog) Rebuild(_ context.Context, d *Damage) ([]byte, heal.Fault, error) {
	b := slices.Clone(l.good[d.Offset:][:len(d.Data)])
	l.meanwhile()
	return b, heal.Fault{Outcome: heal.Repaired}, nil
}

func (l *checkedLog) Keep(blocks []setaside.Block) (string, error) {
	l.setAside = append(l.setAside, blocks...)
	return "kept", l.keepErr
}

func (*checkedLog) Report(heal.Fault)                        {}
func (*checkedLog) TIDAt(context.Context, int64) storage.TID { return 0 }

func (l *checkedLog) must(err error) {
	l.t.Helper()
	testutil.Must(l.t, err)
}

func (l *checkedLog) damage(off int64, text string) {
	_, err := l.faults.File.WriteAt([]byte(text), off)
	l.must(err)
}

func (l *checkedLog) contents() []byte {
	b, err := os.ReadFile(l.log.path)
	l.must(err)
	return b
}

// readByte makes a checked read at off.
func (l *checkedLog) readByte(mode heal.Mode, off int64) (byte, error) {
	var b [1]byte
	_, err := l.ReadDirectly(heal.WithMode(l.t.Context(), mode), b[:], off)
	return b[0], err
}

func (l *checkedLog) wantRepaired(off int64) {
	l.t.Helper()
	if got, err := l.readByte(heal.Repairing, off); got != l.good[off] || err != nil {
		l.t.Errorf("byte %d reads as %q, %v", off, got, err)
	}
}

func (l *checkedLog) wantFile(want []byte) {
	if l.t.Helper(); !bytes.Equal(l.contents(), want) {
		l.t.Error("the file has other contents")
	}
}

func TestDamageIsNeitherReadNorOverwrittenWithoutAValidRepair(t *testing.T) {
	for name, c := range map[string]struct {
		mode    heal.Mode
		prepare func(*checkedLog)
	}{
		"strict read":         {heal.Strict, func(*checkedLog) {}},
		"wrong rebuilt bytes": {heal.Repairing, func(l *checkedLog) { l.good[11] = '#' }},
		"longer file":         {heal.Repairing, func(l *checkedLog) { l.damage(checkedSize, "copied over it") }},
		"shorter file":        {heal.Repairing, func(l *checkedLog) { l.must(os.Truncate(l.log.path, 2*BlockSize)) }},
	} {
		t.Run(name, func(t *testing.T) {
			l := newCheckedLog(t)
			l.damage(10, "#")
			c.prepare(l)
			before := l.contents()
			got, err := l.readByte(c.mode, 10)
			if _, isCorrupt := errors.AsType[*storage.CorruptError](err); !isCorrupt {
				t.Errorf("got %q, %v", got, err)
			}
			l.wantFile(before)
		})
	}
}

func TestRepairDoesNotOverwriteWhatFollowsATruncation(t *testing.T) {
	l := newCheckedLog(t)
	l.damage(BlockSize, "#")
	later := bytes.Repeat([]byte("x"), 2*BlockSize)
	l.meanwhile = func() { l.must(errors.Join(l.Truncate(BlockSize), l.AppendCopied(later, BlockSize, false))) }
	l.wantRepaired(BlockSize)
	l.wantFile(slices.Concat(l.good[:BlockSize], later))
}

func TestRepairIsDurableWhenTheReadReturns(t *testing.T) {
	l := newCheckedLog(t)
	l.bypassNothing()
	l.damage(10, "#")
	if l.wantRepaired(10); !bytes.Equal(l.faults.durable, l.good) {
		t.Error("a power cut would bring the damage back")
	}
}

func TestBlockThatHasChangedSinceItWasKeptIsKeptAgain(t *testing.T) {
	l := newCheckedLog(t)
	l.damage(0, "#")
	l.damage(BlockSize, "first")
	l.wantRepaired(0) // which keeps both blocks
	l.damage(BlockSize, "second")
	l.wantRepaired(BlockSize)
	if last := l.setAside[len(l.setAside)-1]; !bytes.HasPrefix(last.Data, []byte("second")) {
		t.Errorf("the block that was kept last begins with %.6q", last.Data)
	}
}

func TestWithheldBlockDoesNotVouchForLaterCommits(t *testing.T) {
	l := newCheckedLog(t)
	l.keepErr = syscall.ENOSPC
	l.damage(checkedSize-1, "#")
	l.wantRepaired(checkedSize - 1)
	l.good = append(l.good, "later"...)
	l.must(l.AppendCopied([]byte("later"), checkedSize, false))
	l.Commit(checkedSize+5, 2)
	l.damage(checkedSize, "#")
	l.wantRepaired(checkedSize)
}

// A bad sector fails the write of a part of its block, so the repair writes the whole block.
func TestRepairOfTheLastBlockKeepsAVotedTransaction(t *testing.T) {
	l := newCheckedLog(t)
	l.must(l.AppendCopied([]byte("voted"), checkedSize, false))
	l.damage(checkedSize-1, "#")
	l.faults.writeErr = func(b []byte) error {
		if len(b) < BlockSize {
			return syscall.EIO
		}
		return nil
	}
	if l.wantRepaired(checkedSize - 1); !bytes.HasSuffix(l.contents(), []byte("voted")) {
		t.Error("the transaction was cut off")
	}
}

func TestChangeOfABlockDoesNotCertifyItsOtherBytes(t *testing.T) {
	const at = BlockSize + 10
	for name, c := range map[string]struct {
		change  func(*checkedLog) error
		covered bool
	}{
		"overwrite":  {func(l *checkedLog) error { return l.Overwrite([]byte("new"), at+10) }, true},
		"truncation": {func(l *checkedLog) error { return l.Truncate(at + 10) }, false},
		"adoption":   {func(l *checkedLog) error { return l.Adopt(t.Context(), 0, checkedSize) }, true},
	} {
		l := newCheckedLog(t)
		l.damage(at, "#")
		l.must(c.change(l))
		if covered, fails := l.Fails(at); covered != c.covered || covered && !fails {
			t.Errorf("%s: the damaged block has a sum: %t, and fails it: %t", name, covered, fails)
		}
	}
}

func TestUnreadableBlockIsNotAccepted(t *testing.T) {
	l := newCheckedLog(t)
	l.faults.readErr = syscall.EIO
	if err := l.Accept(0); err == nil {
		t.Error("the failure is not reported")
	}
	l.faults.readErr = nil
	if _, fails := l.Fails(0); fails {
		t.Error("the intact block fails its sum")
	}
}

func TestAdoptionCoversOnlyVerifiedAndCommittedBytes(t *testing.T) {
	l := newUnsummedLog(t)
	l.must(l.Adopt(t.Context(), 10, 2*BlockSize))
	if first, second := l.FirstUncovered(0, checkedSize), l.FirstUncovered(BlockSize, checkedSize); first != 0 || second != 2*BlockSize {
		t.Errorf("the first bytes without sums are %d and %d", first, second)
	}
	l.must(l.Truncate(2 * BlockSize))
	l.must(l.WriteAhead(l.good, 2*BlockSize)) // voted since the verification
	if err := l.Adopt(t.Context(), 2*BlockSize, checkedSize); err == nil {
		t.Error("bytes were adopted that the verification has not seen")
	}
}

func TestSecondReadIsAdoptedOnlyIfNothingContradictsIt(t *testing.T) {
	for name, spoil := range map[string]func(*checkedLog, *Tentative){
		"nothing":             func(*checkedLog, *Tentative) {},
		"other than the copy": func(l *checkedLog, _ *Tentative) { l.damage(BlockSize, "#") },
		"voided":              func(_ *checkedLog, sums *Tentative) { sums.Void() },
		"overwritten":         func(l *checkedLog, _ *Tentative) { l.must(l.Overwrite(l.good[:1], 0)) },
		"other than an earlier read": func(l *checkedLog, sums *Tentative) {
			l.damage(BlockSize, "#")
			l.must(sums.Read(t.Context(), 0, checkedSize))
			l.damage(0, string(l.good))
		},
		"other than a sum": func(l *checkedLog, _ *Tentative) {
			l.damage(0, "#")
			l.must(l.Adopt(t.Context(), 0, 10))
			l.damage(0, string(l.good))
		},
	} {
		l := newUnsummedLog(t)
		digest, err := newCheckedLog(t).Digest(t.Context(), checkedSize)
		l.must(err)
		sums := l.NewTentative()
		spoil(l, sums)
		l.must(sums.Read(t.Context(), 0, checkedSize))
		equal, err := sums.AdoptIfEqual(t.Context(), checkedSize, digest)
		if covered, _ := l.Fails(BlockSize); equal != (name == "nothing") || covered != equal || err != nil {
			t.Errorf("%s: equal %t, adopted %t, %v", name, equal, covered, err)
		}
	}
}

func TestFailedSecondReadYieldsNoSums(t *testing.T) {
	l := newUnsummedLog(t)
	l.bypassNothing()
	sums := l.NewTentative()
	l.faults.readErr = syscall.EIO
	if err := sums.Read(t.Context(), 0, checkedSize); err == nil {
		t.Error("the failure is not reported")
	}
	if l.must(sums.Adopt(t.Context(), 0, checkedSize)); l.Coverage().Covered != 0 {
		t.Errorf("coverage %+v", l.Coverage())
	}
}

func TestSumsAreConfirmedOnlyForTheFileThatWasClosed(t *testing.T) {
	l := newCheckedLog(t)
	restart := func(meanwhile func(saved []byte), unconfirmed bool) {
		t.Helper()
		var saved bytes.Buffer
		l.Stamp()
		l.must(l.WriteSums(&saved))
		meanwhile(saved.Bytes())
		if l.must(l.LoadSums(&saved)); l.Unconfirmed() != unconfirmed {
			t.Errorf("unconfirmed: %t", !unconfirmed)
		}
	}
	restart(func([]byte) {}, false)
	restart(func([]byte) { l.must(os.Chtimes(l.log.path, time.Time{}, time.Unix(1e9, 0))) }, true)
	restart(func([]byte) {}, true)
	l.Confirm()
	restart(func(saved []byte) { saved[len(saved)-1]++ }, true)
}

func TestDamagedFileOfSumsFailsNoBlock(t *testing.T) {
	l := newCheckedLog(t)
	var saved bytes.Buffer
	l.must(l.WriteSums(&saved))
	for at := range saved.Len() {
		damaged := bytes.Clone(saved.Bytes())
		damaged[at] ^= 1
		l.DropSums()
		if err := l.LoadSums(bytes.NewReader(damaged)); len(l.Failing(l.good, 0)) > 0 {
			t.Errorf("with byte %d of the sums damaged, an intact block fails: %v", at, err)
		}
	}
}
