package blobstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// replica is a store with its peers, and a source for the others.
type replica struct {
	heal.Source
	*Store
	others  []*replica
	down    bool
	outside bool   // it is no in-sync backend
	asked   func() // runs before it serves as a source
	faults  []heal.Fault
}

func (r *replica) Name() string        { return r.Dir() }
func (r *replica) Report(f heal.Fault) { r.faults = append(r.faults, f) }

func (r *replica) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	if r.asked(); r.down {
		return nil, syscall.ECONNREFUSED
	}
	return r.Open(ctx, oid, tid)
}

func (r *replica) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	return r.Stamp(ctx, oid, tid)
}

func (r *replica) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		for _, other := range r.others {
			var source heal.Source = other
			if other.outside {
				source = heal.Outsider{Source: other}
			}
			if !yield(source, nil) {
				return
			}
		}
	}
}

func (r *replica) start(t testing.TB, dir string) *replica {
	r.Store, r.asked = openStore(t, dir), func() {}
	r.opts.Peers, r.opts.ReadTimeout = r, func() time.Duration { return time.Minute }
	return r
}

func (r *replica) path() string { return r.Path(one.OID, one.TID) }

// want checks the file of blob one, and the outcomes that were reported.
func (r *replica) want(t *testing.T, contents string, outcomes ...heal.Outcome) {
	t.Helper()
	if !slices.EqualFunc(r.faults, outcomes, func(f heal.Fault, o heal.Outcome) bool { return f.Outcome == o }) {
		t.Fatalf("faults %+v, want %v", r.faults, outcomes)
	}
	if got, err := os.ReadFile(r.path()); string(got) != contents {
		t.Fatalf("the file has other contents: %d bytes, want %d; %v", len(got), len(contents), err)
	}
	wantFiles(t, r.Dir(), one)
}

var one = Name{1, 1}

// pair returns two replicas that have blob one.
func pair(t testing.TB, contents string) (a, b *replica) {
	a, b = new(replica).start(t, t.TempDir()), new(replica).start(t, t.TempDir())
	a.others, b.others = []*replica{b}, []*replica{a}
	commit(t, a.Store, one, contents)
	commit(t, b.Store, one, contents)
	return a, b
}

func noise(size int) string {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(size)}).Read(b)
	return string(b)
}

func flipped(contents string, at int) string {
	b := []byte(contents)
	b[at] ^= 4
	return string(b)
}

func overwrite(t testing.TB, path, contents string) {
	t.Helper()
	testutil.Must(t, errors.Join(os.Chmod(path, 0o600), os.WriteFile(path, []byte(contents), 0)))
}

func wantError[E error](t *testing.T, err error) {
	t.Helper()
	if want, ok := errors.AsType[E](err); !ok {
		t.Fatalf("got %v, want a %T", err, want)
	}
}

// breakSector makes the present file of blob one unreadable at an offset.
func (r *replica) breakSector(t *testing.T, at int64) { r.failReads(t, syscall.EIO, at) }

func TestRandomDamageIsRepairedByTheRead(t *testing.T) {
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", seeded.Size(40, 200))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			good := noise([]int{2, 900, maxPreloaded, bufferSize, chunkSize, 2 * chunkSize}[r.IntN(6)] + r.IntN(3) - 1)
			a, b := pair(t, good)
			if r.IntN(2) == 0 {
				closeStore(t, a.Store)
				a.start(t, filepath.Dir(a.Dir()))
			}
			at, kind := r.IntN(len(good)), r.IntN(6)
			damaged := []string{good, flipped(good, at), good[:at], "", flipped(good, at) + "more", good + "\x00\x00"}[kind]
			if overwrite(t, a.path(), damaged); kind == 0 {
				a.breakSector(t, int64(at))
			} else if kind == 5 {
				at = len(good)
			}
			if r.IntN(4) == 0 {
				a.opts.ReadTimeout = diskguard.NoTimeout
			}
			ctx, cancel := context.WithCancel(t.Context())
			blob, err := a.Open(ctx, one.OID, one.TID)
			cancel()
			testutil.Must(t, err)
			defer blob.Close()
			if got, err := io.ReadAll(blob); string(got) != good || err != nil {
				t.Fatalf("read other contents: %d bytes of %d, %v", len(got), len(good), err)
			}
			a.want(t, good, heal.Repaired)
			b.want(t, good)
			if f := a.faults[0]; f.ReadError != (kind == 0) || f.Source != b.Name() || int64(at) < f.Offset || int64(at) >= f.Offset+f.Length {
				t.Errorf("damage of kind %d at %d was reported as %+v", kind, at, f)
			}
		})
	}
}

func TestCopiesWithDifferentDamageRepairEachOtherAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good := noise(chunkSize + 9)
		a, b := pair(t, good)
		overwrite(t, a.path(), good[:chunkSize+1])
		overwrite(t, b.path(), flipped(good, 0))
		both := make(chan struct{})
		a.asked, b.asked = func() { <-both }, func() { <-both }
		var wg sync.WaitGroup
		for _, r := range []*replica{a, a, b, b} {
			wg.Go(func() { wantBlob(t, r.Store, one, good) })
		}
		synctest.Wait()
		close(both)
		wg.Wait()
		a.want(t, good, heal.Repaired)
		b.want(t, good, heal.Repaired)
	})
}

func TestIntactChunksOfADamagedSourceAreUsed(t *testing.T) {
	good := noise(chunkSize + 9)
	a, b := pair(t, good)
	overwrite(t, a.path(), flipped(good, chunkSize))
	overwrite(t, b.path(), flipped(good, 0))
	wantBlob(t, a.Store, one, good)
}

func TestStrictAndUncheckedReadsChangeNothing(t *testing.T) {
	a, _ := pair(t, "good")
	overwrite(t, a.path(), "evil")
	_, err := read(heal.WithMode(t.Context(), heal.Strict), a.Store, one)
	wantError[*storage.CorruptError](t, err)
	if got, err := read(heal.WithMode(t.Context(), heal.Unchecked), a.Store, one); got != "evil" {
		t.Errorf("unchecked: %q, %v", got, err)
	}
	a.want(t, "evil")
}

func TestDamageIsRefusedUntilACopyIsIntact(t *testing.T) {
	a, b := pair(t, "good")
	overwrite(t, a.path(), "evil")
	overwrite(t, b.path(), "evil")
	b.down = true
	_, err := read(t.Context(), a.Store, one)
	wantError[*storage.UnavailableError](t, err)
	b.down = false
	a.wantRefused(t)
	overwrite(t, b.path(), "good")
	wantBlob(t, a.Store, one, "good")
	a.want(t, "good", heal.Postponed, heal.Lost, heal.Repaired)
}

func TestFailedRewriteFailsTheRead(t *testing.T) {
	a, _ := pair(t, "good")
	overwrite(t, a.path(), "evil")
	a.Hooks().SetSync(func(*os.File) error { return syscall.ENOSPC })
	_, err := read(t.Context(), a.Store, one)
	wantError[*storage.UnavailableError](t, err)
	a.Hooks().SetSync(func(*os.File) error { return syscall.EIO })
	_, err = read(t.Context(), a.Store, one)
	wantError[*storage.CorruptError](t, err)
	a.want(t, "evil", heal.Postponed, heal.Unrepairable)
}

func TestBlobThatAnotherProgramHasReplacedRaisesNoAlarm(t *testing.T) {
	a, b := pair(t, "old")
	overwrite(t, a.path(), "new")
	commit(t, b.Store, one, "new")
	wantBlob(t, a.Store, one, "new")
	b.down = true
	wantBlob(t, a.Store, one, "new")
	a.want(t, "new")
}

func TestBlobThatWasAdoptedDuringACopyIsNeverShortened(t *testing.T) {
	a, b := pair(t, "half")
	for _, r := range []*replica{a, b} {
		r.dir.table.free(one)
		testutil.Must(t, os.Chtimes(r.path(), time.Time{}, time.Unix(0, 0))) // as rsync leaves a partial file
		_, _, err := r.Adopt(t.Context(), []Name{one}, chunkSize, true)
		testutil.Must(t, err)
	}
	overwrite(t, a.path(), "half and the rest")
	wantBlob(t, a.Store, one, "half") // or else bytes were appended
	a.want(t, "half and the rest", heal.Lost)
	overwrite(t, b.path(), "half and the rest")
	wantBlob(t, a.Store, one, "half")
	a.want(t, "half and the rest", heal.Lost, heal.Lost)
}

func TestRepairDoesNotBringBackARemovedBlob(t *testing.T) {
	a, b := pair(t, "good")
	overwrite(t, a.path(), "evil")
	b.asked = func() { a.RemoveTruncated(t.Context(), []Name{one}) }
	_, err := read(t.Context(), a.Store, one)
	wantError[*storage.NotFoundError](t, err)
	wantFiles(t, a.Dir())
}

func TestRepairLeavesHardLinksAlone(t *testing.T) {
	a, _ := pair(t, "good")
	link := filepath.Join(t.TempDir(), "link")
	testutil.Must(t, os.Link(a.path(), link))
	overwrite(t, link, "evil")
	wantBlob(t, a.Store, one, "good")
	if got, err := os.ReadFile(link); string(got) != "evil" {
		t.Errorf("the link has %q, %v", got, err)
	}
}

func TestReaderDoesNotMixTwoVersions(t *testing.T) {
	good := noise(chunkSize + 9)
	a, _ := pair(t, good)
	overwrite(t, a.path(), flipped(good, chunkSize))
	blob, err := a.Open(t.Context(), one.OID, one.TID)
	testutil.Must(t, err)
	defer blob.Close()
	commit(t, a.Store, one, flipped(good, 0))
	_, err = io.ReadAll(blob)
	wantError[*storage.CorruptError](t, err)
}

func TestReadsReturnIfTheDiskHangs(t *testing.T) {
	for _, inRepair := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			a, _ := pair(t, "good")
			overwrite(t, a.path(), "evil")
			back := make(chan struct{})
			defer close(back)
			if a.Hooks().SetSync(func(*os.File) error { <-back; return nil }); !inRepair {
				a.Hooks().SetReadAt(func(*os.File, []byte, int64) (int, error) { <-back; return 0, io.EOF })
			}
			_, err := read(t.Context(), a.Store, one)
			wantError[*diskguard.HungError](t, err)
		})
	}
}

func TestReaderDoesNotTimeOutBehindALongRepair(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pair(t, "good")
		overwrite(t, a.path(), "cut")
		b.asked = func() {
			ctx, cancel := context.WithTimeout(t.Context(), a.opts.ReadTimeout())
			defer cancel()
			_, err := read(ctx, a.Store, one)
			wantError[*storage.UnavailableError](t, err)
		}
		wantBlob(t, a.Store, one, "good")
	})
}

func TestCopyOfDamageWithFreshSumsDecidesNothing(t *testing.T) {
	a, b := pair(t, "good")
	b.RemoveTruncated(t.Context(), []Name{one})
	overwrite(t, a.path(), "evil")
	a.wantRefused(t)
	commit(t, b.Store, one, "evil")
	testutil.Must(t, a.PruneSums(nil, t.Context().Err))
	closeStore(t, a.Store)
	a.start(t, filepath.Dir(a.Dir()))
	a.wantRefused(t)
	overwrite(t, b.path(), "good")
	b.wantRefused(t) // its sums describe the damage
	wantBlob(t, a.Store, one, "good")
	wantBlob(t, b.Store, one, "good")
	a.want(t, "good", heal.Lost, heal.Lost, heal.Repaired)
	b.want(t, "good", heal.Lost)
}
