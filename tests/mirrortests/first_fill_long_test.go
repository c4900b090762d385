//go:build long

package mirrortests

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The offsets of fields in a transaction and in a record.
const (
	atStatus                                            = 16
	atSerial, atPrevious, atTransaction, atSize, atBack = 8, 16, 24, 34, 42
)

// editPages writes 30 pages, and lets edit change the log. record returns the position of a page's record.
func (f *firstFill) editPages(edit func(log []byte, record func(page int) int)) {
	f.write(30)
	log := f.contents(0)
	edit(log, func(page int) int {
		oid, tid := raidstorage.OID(page%3).Bytes(), f.tids[page].Bytes()
		return bytes.Index(log, append(oid[:], tid[:]...))
	})
	wantSame(f.t, "edit", os.WriteFile(f.file(0), log, 0o600), nil)
}

func (f *firstFill) hideTID(ahead time.Duration) {
	path := fileWithHiddenTID(f.t, ahead, 1)[0]
	wantSame(f.t, "move", errors.Join(os.Rename(path, f.file(0)), os.Rename(path+".index", f.file(0)+".index")), nil)
}

// describe returns what a backend serves: its log, and the revisions to which the pointers of the pages lead.
func (f *firstFill) describe(i int) (all []any) {
	ctx := f.t.Context()
	s, err := filestorage.Open(ctx, f.file(i), filestorage.Options{BlobDir: filepath.Join(f.dirs[i], "blobs"), ReadOnly: true})
	wantSame(f.t, "open", err, nil)
	defer s.Close()
	log, err := storagetest.Log(ctx, s)
	all = append(all, log, err == nil, len(f.blobFiles(i)))
	for oid := range raidstorage.OID(3) {
		history, err := s.History(ctx, oid, 100)
		all = append(all, history, err == nil)
	}
	return all
}

// fillByBothMethods copies the first backend to the third by records, and to the second as bytes. The copies must serve
// the same. It returns the results of the two resyncs.
func (f *firstFill) fillByBothMethods() (byRecords, asBytes error) {
	original, backends := f.t.TempDir(), f.cfg.Backends
	wantSame(f.t, "copy", os.CopyFS(original, os.DirFS(f.dirs[0])), nil)
	fill := func(target raidstorage.Backend) error {
		wantSame(f.t, "reset", errors.Join(os.RemoveAll(f.dirs[0]), os.CopyFS(f.dirs[0], os.DirFS(original))), nil)
		f.cfg.Backends, f.cfg.Membership = []raidstorage.Backend{backends[0], target}, new(raidstorage.MemoryRegister)
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.start()
		defer f.stop()
		defer letPass(time.Second)
		return f.m.Recover(f.t.Context(), target.Name)
	}
	s, err := mirrorfixture.Unchecked(backends[2]).Open(f.t.Context())
	wantSame(f.t, "open", err, nil)
	prefix, err := native.Of(s).Bytes.Prefix(f.t.Context())
	wantSame(f.t, "close", errors.Join(err, s.Close()), nil)
	wantSame(f.t, "an unchecked backend accepts bytes", prefix.End > 0, false)

	byRecords, asBytes = fill(mirrorfixture.Unchecked(backends[2])), fill(backends[1])
	if diff := cmp.Diff(f.describe(1), f.describe(2)); diff != "" {
		f.t.Errorf("by bytes (-) and by records (+):\n%.3000s", diff)
	}
	return byRecords, asBytes
}

func TestFirstFillGivesTheSameBackendByBothMethods(t *testing.T) {
	get := func(b []byte) int { return int(binary.BigEndian.Uint64(b)) }
	put := func(b []byte, n int) { binary.BigEndian.PutUint64(b, uint64(n)) }
	edit := func(edit func([]byte, func(int) int)) func(*firstFill) {
		return func(f *firstFill) { f.editPages(edit) }
	}
	undo := func(log []byte, record func(int) int) []byte { return log[get(log[record(18)+atPrevious:]):] }
	for name, c := range map[string]struct {
		write            func(*firstFill)
		joins, confirmed bool
	}{
		"back pointer": {func(f *firstFill) { f.write(30) }, true, true},
		"lost blob": {func(f *firstFill) {
			f.write(30)
			wantSame(f.t, "remove", os.Remove(f.blobFiles(0)[1]), nil)
		}, true, true},
		"packed": {func(f *firstFill) {
			f.write(30)
			f.offline(0, func(s *filestorage.Storage) {
				wantSame(f.t, "pack", s.Pack(f.t.Context(), storage.PackOptions{Through: f.tids[15]}), nil)
			})
		}, true, true},
		"large transaction": {func(f *firstFill) {
			f.write(30)
			f.offline(0, func(s *filestorage.Storage) {
				storagetest.Commit(f.t, s, map[raidstorage.OID]string{1: strings.Repeat("x", 3<<20), 2: strings.Repeat("y", 2<<20)})
			})
		}, true, true},
		"tid that steps back":   {func(f *firstFill) { f.hideTID(-10*time.Minute - time.Second) }, true, false},
		"tid that is ahead":     {func(f *firstFill) { f.hideTID(15*time.Minute + time.Second) }, true, false},
		"tid beyond the latest": {func(f *firstFill) { f.hideTID(24 * time.Hour) }, false, false},
		"undone transaction": {edit(func(log []byte, record func(int) int) {
			log[get(log[record(20)+atTransaction:])+atStatus] = 'u'
			put(log[record(23)+atPrevious:], record(17))
		}), true, false},
		"pointer that skips a revision": {edit(func(log []byte, record func(int) int) { put(log[record(23)+atPrevious:], record(17)) }), true, false},
		"pointer to another object":     {edit(func(log []byte, record func(int) int) { put(log[record(23)+atPrevious:], record(19)) }), true, false},
		"missing pointer":               {edit(func(log []byte, record func(int) int) { put(log[record(23)+atPrevious:], 0) }), true, false},
		"wrong back pointer":            {edit(func(log []byte, record func(int) int) { put(undo(log, record)[atBack:], record(13)) }), false, false},
		"wrong serial":                  {edit(func(log []byte, record func(int) int) { log[record(20)+atSerial]++ }), false, false},
		"wrong size":                    {edit(func(log []byte, record func(int) int) { log[record(20)+atSize]++ }), false, false},
		"wrong trailer":                 {edit(func(log []byte, record func(int) int) { log[get(log[record(20)+atTransaction:])-1]++ }), false, false},
		"failed checksum of reused data": {func(f *firstFill) {
			f.durability = filestorage.Sync
			f.editPages(func(log []byte, record func(int) int) { log[record(12)+1000]++ })
		}, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
				c.write(f)
				byRecords, asBytes := f.fillByBothMethods()
				wantSame(t, fmt.Sprint("joins by records despite ", byRecords), byRecords == nil, c.joins)
				wantSame(t, fmt.Sprint("joins as bytes despite ", asBytes), asBytes == nil, c.joins)
				f.wantLogged(messageBytes)
				f.wantMark(1, !c.confirmed)
			})
		})
	}
}

func TestFirstFillIsCheckedWhateverHappensBetweenItsReads(t *testing.T) {
	commit := func(f *firstFill) {
		f.put(map[raidstorage.OID]string{1: storagetest.Pickled(strings.Repeat("new", 3000))})
		f.blobs(f.m, 20)
	}
	for name, c := range map[string]struct {
		do     func(*firstFill)
		scrubs bool
	}{
		"commits":      {commit, false},
		"verification": {func(f *firstFill) { f.repair() }, false},
		"restart":      {func(f *firstFill) { f.stop(); f.start() }, true},
		"pack": {func(f *firstFill) {
			wantSame(f.t, "pack", f.m.Pack(f.t.Context(), storage.PackOptions{Through: f.tids[10]}), nil)
		}, true},
		"crash": {func(f *firstFill) {
			commit(f)
			images := []string{f.t.TempDir(), f.t.TempDir()}
			for i, image := range images {
				wantSame(f.t, "copy", os.CopyFS(image, os.DirFS(f.dirs[i])), nil)
			}
			f.stop()
			for i, image := range images {
				wantSame(f.t, "revert", errors.Join(os.RemoveAll(f.dirs[i]), os.CopyFS(f.dirs[i], os.DirFS(image))), nil)
			}
			f.start()
		}, true},
		"absent target": {func(f *firstFill) {
			f.disable("b2")
			commit(f)
			wantSame(f.t, "recover", f.m.Recover(f.t.Context(), "b2"), nil)
		}, true},
		"forced start from the target": {func(f *firstFill) { f.stop(); f.forceAndWant("b2", false); f.stop(); f.cfg.Force = nil; f.start() }, true},
		"misread log":                  {func(f *firstFill) { f.misread("page 68.", func() bool { return !f.hasLogged("not enough") }) }, true},
		"misread blob":                 {func(f *firstFill) { f.misread("photo 1.", func() bool { return !f.hasLogged("not enough") }) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.write(70) // more than the stalled reads cover
				f.stallSecondRead()
				f.start()
				f.wantInSync("b1", "b2")
				f.wantLogged(messageRereading)
				wantSame(t, "checked after one read", f.isChecked(0), false)
				c.do(f)
				letPass(time.Minute)
				f.wantScrubbed(c.scrubs)
				f.wantProtected()
			})
		})
	}
}

func TestFirstFillOfTwoBackendsNeedsNoScrub(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.write(30)
		f.start()
		f.wantProtected()
		f.wantScrubbed(false)
	})
}

func TestInterruptedFirstFillResumesAsBytes(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.write(100)
		f.start()
		f.onRead.Store(new(func([]byte) error {
			if info, err := os.Stat(f.file(1)); err == nil && info.Size() > 500<<10 {
				return syscall.EIO
			}
			return nil
		}))
		wantSame(t, "interrupted", f.m.Recover(t.Context(), "b2") != nil, true)
		f.stop()
		f.onRead.Store(nil)
		f.start()
		f.put(map[raidstorage.OID]string{1: storagetest.Pickled("new")})
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		letPass(time.Second)
		wantSame(t, "byte copies", strings.Count(f.log.String(), messageBytes), 2)
		f.wantLogged(messageConfirmed)
		f.wantProtected()
	})
}

func TestCanceledFirstFillLeavesItsTargetUncompared(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.write(100)
		f.start()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		f.onRead.Store(new(func([]byte) error {
			if info, err := os.Stat(f.file(1)); err == nil && info.Size() > 500<<10 {
				cancel()
			}
			return nil
		}))
		wantSame(t, "canceled", errors.Is(f.m.Recover(ctx, "b2"), context.Canceled), true)
		letPass(time.Second)
		target := (&byteFill{disks: f.disks}).alone(1)
		coverage, _ := native.Of(target).Sums.Coverage(t.Context())
		wantSame(t, "uncompared", coverage.UncomparedImport, true)
	})
}

func TestFirstFillFindsAWrongIndex(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.write(30)
		log := f.contents(0)
		entry := func(page int) []byte {
			oid, tid := raidstorage.OID(page%3).Bytes(), f.tids[page].Bytes()
			return binary.BigEndian.AppendUint64(nil, uint64(bytes.Index(log, append(oid[:], tid[:]...))))[2:]
		}
		index, err := os.ReadFile(f.file(0) + ".index")
		index, _, _ = bytes.Cut(index, []byte("sum:")) // Python writes no checksum
		wantSame(t, "index", errors.Join(err, os.WriteFile(f.file(0)+".index", bytes.Replace(index, entry(28), entry(25), 1), 0o600)), nil)
		f.start()
		letPass(time.Minute)
		f.wantLogged(messageBytes)
		f.wantScrubbed(true)
		wantSame(t, "found", f.m.Status().Scrub.Findings > 0, true)
	})
}

func TestSecondReadYieldsToClients(t *testing.T) {
	const request = 10 * time.Millisecond
	for _, busy := range []bool{false, true} {
		t.Run(fmt.Sprint(busy), func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.write(250)
				var reading atomic.Int32
				f.onRead.Store(new(func(b []byte) error {
					if len(b) > 32<<10 && f.hasLogged(messageRereading) {
						reading.Add(1)
						defer reading.Add(-1)
						<-time.After(request)
					}
					return nil
				}))
				var err error
				slow := openargs.With(t.Context(), func(a *openargs.Args) { a.Disks = &turns.Disks{Latency: time.Millisecond} })
				f.m, err = raidstorage.Open(slow, f.cfg)
				wantSame(t, "open", err, nil)
				defer f.m.Close()
				var idle, used int
				for range 1000 {
					if letPass(request / 2); reading.Load() > 0 {
						used++
					} else if f.hasLogged(messageRereading) && !f.hasLogged(messageConfirmed) {
						idle++
					}
					if busy {
						_, err := f.m.LoadBefore(t.Context(), 100, raidstorage.MaxTID)
						wantSame(t, "load", err, nil)
					}
				}
				if f.wantLogged(messageConfirmed); busy && idle < used*3/4 || !busy && idle > 0 {
					t.Errorf("the disk was in use %d times, and idle %d times", used, idle)
				}
			})
		})
	}
}

func TestVerificationAdoptsNothingThatItHasMisread(t *testing.T) {
	for _, text := range []string{"page 20.", "photo 0.", "photo 2."} {
		t.Run(text, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.cfg.AutoRecover = raidstorage.AutoRecoverOff
				f.write(60)
				wantSame(t, "copy", os.CopyFS(f.dirs[1], os.DirFS(f.dirs[0])), nil)
				f.start()
				var done atomic.Bool
				f.misread(text, func() bool { return !done.Swap(true) })
				for range 2 { // the first may report the difference
					_, err := f.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
					wantSame(t, "verify", err, nil)
				}
				wantSame(t, "misread", done.Load(), true)
				f.wantProtected()
			})
		})
	}
}

// stallSecondRead makes the first reads of the second pass outlast start.
func (f *firstFill) stallSecondRead() {
	until := time.Now().Add(2 * time.Second)
	f.onRead.Store(new(func(b []byte) error {
		if f.hasLogged(messageRereading) && len(b) == 256<<10 {
			<-time.After(time.Until(until))
		}
		return nil
	}))
}
