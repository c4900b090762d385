package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// These tests of package rebuild need unreadable blocks, which only the hooks of this package provide.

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

// checkedLog is a storage that checks its reads, on a disk that can have a bad sector.
type checkedLog struct {
	logtest.Log
	sector pendingSector
}

func newCheckedLog(t *testing.T, durability filestorage.Durability) *checkedLog {
	l := new(checkedLog)
	l.sector.at.Store(-1)
	l.Opener = func(ctx context.Context, path string, opts filestorage.Options) (*filestorage.Storage, error) {
		return filestorage.OpenWith(ctx, path, opts, func(f filestorage.File) filestorage.File {
			l.sector.File = f
			return &l.sector
		})
	}
	l.Create(t, durability)
	return l
}

// replica returns a copy of l that was written in several rounds. Each has the other as its peer.
func (l *checkedLog) replica() *checkedLog {
	to := newCheckedLog(l.T, filestorage.Sync)
	filestorage.SetSettleAfter(to.Storage, 20)
	l.CopyTo(&to.Log)
	return to
}

// accounts returns a log without transaction checksums, in which objects 1 and 2 share a block, and its copy.
func accounts(t *testing.T) (l, other *checkedLog) {
	l = newCheckedLog(t, filestorage.NoSync)
	l.PutAccounts()
	return l, l.replica()
}

// edit commits n transactions that create, change, delete and undo objects.
func (l *checkedLog) edit(rng *rand.Rand, n int) {
	ctx := l.T.Context()
	serials, last := make(map[storage.OID]storage.TID), storage.TID(0)
	var changed []storage.OID
	for i := range n {
		txn, err := l.Begin(ctx, storage.Meta{Description: fmt.Append(nil, "edit ", i)})
		l.Must(err)
		switch kind := rng.IntN(12); {
		case kind == 0 && last != 0:
			l.Must(txn.(storage.UndoTxn).Undo(ctx, last))
		case kind == 1 && last != 0:
			changed = changed[:1]
			l.Must(txn.Delete(ctx, changed[0], last))
		default:
			changed = nil
			for _, oid := range rng.Perm(n)[:1+rng.IntN(4)] {
				data := make([]byte, 1+rng.IntN([]int{100, 400, 400, 400, 400, 400, 400, 9000}[rng.IntN(8)]))
				for i := range data {
					data[i] = byte(rng.Uint32())
				}
				changed = append(changed, storage.OID(oid))
				l.Must(txn.Store(ctx, storage.OID(oid), serials[storage.OID(oid)], data))
			}
		}
		_, err = txn.Vote(ctx)
		l.Must(err)
		last, err = txn.Finish(ctx)
		l.Must(err)
		for _, oid := range changed {
			serials[oid] = last
		}
	}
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
				l.Must(errors.Join(err, l.Pack(t.Context(), storage.PackOptions{Through: recent[0].TID})))
				l.Restart(func() {})
			}
			if strings.HasPrefix(origin, "cop") {
				l = l.replica()
			} else if l.Copies == nil {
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
	intact := read(l.T, l.Path)
	want, err := l.Contents()
	l.Must(err)
	for off := 0; off < len(intact); off += logfile.BlockSize {
		n := min(logfile.BlockSize, len(intact)-off)
		for _, kind := range []string{"flipped", "zeroed", "misplaced", "unreadable", "three zeroed"} {
			switch at := off + rng.IntN(n); kind {
			case "flipped":
				l.Write(at, []byte{intact[at] ^ 1<<rng.IntN(8)})
			case "zeroed":
				l.Write(off, make([]byte, n))
			case "misplaced":
				l.Write(off, intact[rng.IntN(len(intact)/logfile.BlockSize)*logfile.BlockSize:][:n])
			case "unreadable":
				l.sector.at.Store(int64(off))
			default:
				l.Write(off, make([]byte, min(3*n, len(intact)-off)))
			}
			got, err := l.Contents()
			if tried++; got == want && bytes.Equal(read(l.T, l.Path), intact) && l.sector.at.Load() < 0 {
				continue
			}
			// Too many unknown footers and pointers in a lost block leave it to a resync.
			needsResync := errtype.Is[*storage.CorruptError](err) && l.Faults[len(l.Faults)-1].Outcome == heal.Unrepairable
			nothingUnknown := kind == "flipped" && !strings.HasPrefix(name, "alone")
			if left++; !needsResync || nothingUnknown {
				l.T.Errorf("%s: %s block at %d is not repaired: %v", name, kind, off, err)
			}
			l.Restart(func() { l.Write(0, intact); l.sector.at.Store(-1) })
		}
	}
	return tried, left
}

func TestBadSectorDoesNotPreventAnOpen(t *testing.T) {
	t.Parallel()
	_, l := accounts(t)
	for off := 0; off < len(read(t, l.Path)); off += logfile.BlockSize {
		l.Restart(func() { l.sector.at.Store(int64(off)) })
		_, err := l.Contents()
		l.Must(errors.Join(err, l.Check(t.Context())))
	}
}

func TestUnreadableLogCanBeSetAsideForAResync(t *testing.T) {
	t.Parallel()
	l, _ := accounts(t)
	l.Copies[0] = nil
	l.sector.at.Store(0)
	last, _ := l.LastTID(t.Context())
	l.Must(l.TruncateAfter(t.Context(), 0, last))
	if !bytes.Contains(read(t, l.Path+".tr0"), []byte("first balance")) {
		t.Error("the readable data was not saved")
	}
	put(t, l.Storage, 1, "again")
	l.Restart(func() {})
	l.WantData(1, "again")
}
