package filestorage_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// imageBlobs is the number of blobs of an image with its scales.
const imageBlobs = 8

// newBlobs returns n blobs of consecutive objects, which checkBlobs accepts.
func newBlobs(first storage.OID, n int) []storage.NewBlob {
	blobs := make([]storage.NewBlob, n)
	for i := range blobs {
		blobs[i] = storage.NewBlob{OID: first + storage.OID(i), Bytes: io.NewSectionReader(strings.NewReader("3:new"), 0, 5)}
	}
	return blobs
}

// stageTaken returns a transaction that has taken and stored blobs, as a server does before the vote.
func stageTaken(ctx context.Context, s *filestorage.Storage, blobs []storage.NewBlob) (storage.Txn, error) {
	taken, err := s.TakeBlobs(ctx, blobs)
	if err != nil {
		return nil, err
	}
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		return nil, err
	}
	for i, blob := range taken {
		defer blob.Release()
		r, err := blob.Open(ctx)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(storage.StoreBlob(ctx, txn, blobs[i].OID, 0, []byte(blobRecord), r), r.Close()); err != nil {
			return nil, err
		}
	}
	return txn, nil
}

func commitTaken(ctx context.Context, s *filestorage.Storage, blobs []storage.NewBlob) error {
	txn, err := stageTaken(ctx, s, blobs)
	if err == nil {
		_, err = txn.Vote(ctx)
	}
	if err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}

// slowSyncs is a disk that takes a second for each fsync of a blob or directory, and serves any number at once.
type slowSyncs struct{ calls atomic.Int64 }

func openWithSlowSyncs(t *testing.T) (*filestorage.Storage, *slowSyncs) {
	s, _ := tempBlobs(t, filestorage.Options{})
	disk := new(slowSyncs)
	filestorage.SetBlobSync(s, func(*os.File) error {
		disk.calls.Add(1)
		time.Sleep(time.Second)
		return nil
	})
	putBlob(t, s, 1, "3:one") // creates the upper directories
	return s, disk
}

func (d *slowSyncs) want(t *testing.T, what string, calls, inARow int64, f func() error) {
	t.Helper()
	d.calls.Store(0)
	began := time.Now()
	if err := f(); err != nil {
		t.Fatal(err)
	}
	if got, waited := d.calls.Load(), int64(time.Since(began)/time.Second); got != calls || waited != inARow {
		t.Errorf("%s makes %d fsyncs, %d of them in a row; want %d and %d", what, got, waited, calls, inARow)
	}
}

// With that of the log, an image waits for four fsyncs in a row, and other commits for two of them.
func TestBlobsOfACommitAreSyncedTogether(t *testing.T) {
	for name, linked := range map[string]bool{"copied": false, "linked": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, disk := openWithSlowSyncs(t)
				blobs := newBlobs(2, imageBlobs)
				for i := 0; linked && i < len(blobs); i++ {
					blobs[i].Path = filepath.Join(t.TempDir(), "upload")
					write(t, blobs[i].Path, []byte("3:new"))
				}
				var txn storage.Txn
				disk.want(t, "staging", 1+imageBlobs, 2, func() (err error) {
					txn, err = stageTaken(t.Context(), s, blobs)
					return err
				})
				disk.want(t, "the vote with its finish", imageBlobs, 1, func() error {
					_, errVote := txn.Vote(t.Context())
					_, errFinish := txn.Finish(t.Context())
					return errors.Join(errVote, errFinish)
				})
			})
		})
	}
}

// Other commits wait for these fsyncs.
func TestVoteOfAnImportSyncsManyDirectoriesAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const blobs = 32
		s, disk := openWithSlowSyncs(t)
		txn, err := stageTaken(t.Context(), s, newBlobs(2, blobs))
		if err != nil {
			t.Fatal(err)
		}
		disk.want(t, "the vote", blobs, 1, func() error {
			_, err := txn.Vote(t.Context())
			return err
		})
		mustAbort(t, txn)
	})
}

// Other commits would wait too.
func TestVoteDoesNotWaitForTheDirectoriesOfAnotherUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, disk := openWithSlowSyncs(t)
		txn, err := stageTaken(t.Context(), s, newBlobs(2, imageBlobs))
		if err != nil {
			t.Fatal(err)
		}
		var other sync.WaitGroup
		other.Go(func() {
			if err := commitTaken(t.Context(), s, newBlobs(100, imageBlobs)); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(time.Second / 1000)
		began := time.Now()
		if _, err := txn.Vote(t.Context()); err != nil || time.Since(began) != time.Second {
			t.Errorf("the vote took %v, and %d fsyncs have begun: %v", time.Since(began), disk.calls.Load(), err)
		}
		mustAbort(t, txn)
		other.Wait()
	})
}

// A healthy backend would otherwise leave its mirror (rule N1).
func TestManyBlobsDoNotTimeOutOnASlowDisk(t *testing.T) {
	const many = 150
	storeAll := func(ctx context.Context, t *testing.T, s *filestorage.Storage, meta storage.Meta) error {
		txn := begin(t, s, meta)
		for _, b := range newBlobs(2, many) {
			if err := storage.StoreBlob(ctx, txn, b.OID, 0, []byte(blobRecord), strings.NewReader("")); err != nil {
				return err
			}
		}
		_, errVote := txn.Vote(ctx)
		_, errFinish := txn.Finish(ctx)
		return errors.Join(errVote, errFinish)
	}
	for name, work := range map[string]func(context.Context, *testing.T, *filestorage.Storage) error{
		"taken": func(ctx context.Context, _ *testing.T, s *filestorage.Storage) error {
			return commitTaken(ctx, s, newBlobs(2, many))
		},
		"stored": func(ctx context.Context, t *testing.T, s *filestorage.Storage) error {
			return storeAll(ctx, t, s, storage.Meta{})
		},
		"moved": func(ctx context.Context, t *testing.T, s *filestorage.Storage) error {
			txn, path := mover(t, begin(t, s, storage.Meta{})), filepath.Join(t.TempDir(), "upload")
			for oid := range storage.OID(5) {
				write(t, path, nil)
				if err := txn.MoveBlob(ctx, 2+oid, 0, []byte(blobRecord), path); err != nil {
					return err
				}
			}
			return txn.Abort(ctx)
		},
		"deferred": func(ctx context.Context, t *testing.T, s *filestorage.Storage) error {
			filestorage.SetBulkSync(s, 2*many, nil) // as on a file system that cannot be synced as a whole
			return errors.Join(storeAll(ctx, t, s, storage.Meta{Deferred: true}), s.Flush(ctx))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, _ := openWithSlowSyncs(t)
				ctx, cancel := deadline.WithTimeout(t.Context(), 3500*time.Millisecond)
				defer cancel()
				if err := errors.Join(work(ctx, t, s), ctx.Err()); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Each of them can take a round trip to a file server.
func TestRemovalOfBlobsReportsProgress(t *testing.T) {
	t.Parallel()
	const blobs = 20
	s, _ := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	first := putBlob(t, s, 1, "3:one")
	var reports atomic.Int64
	observed := deadline.Observe(t.Context(), func() { reports.Add(1) })
	want := func(what string, least int64, err error) {
		if got := reports.Swap(0); err != nil || got < least {
			t.Errorf("%s reports %d steps, want %d: %v", what, got, least, err)
		}
	}
	for what, votes := range map[string]bool{"an abort before the vote": false, "an abort after the vote": true} {
		txn, err := stageTaken(t.Context(), s, newBlobs(2, blobs))
		if err == nil && votes {
			_, err = txn.Vote(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		want(what, blobs, txn.Abort(observed))
	}
	if err := commitTaken(t.Context(), s, newBlobs(2, blobs)); err != nil {
		t.Fatal(err)
	}
	want("a truncation, which saves and removes each blob,", 2*blobs, s.TruncateAfter(observed, first, serialOf(t, s, 2)))
}

// One of the concurrent fsyncs fails after all others have ended. Only a lack of space leaves the storage writable,
// and only if that is the cause of every failure.
func TestFailedSyncAmongConcurrentOnesCommitsNothing(t *testing.T) {
	const parent, contents, names = 1, 1 + imageBlobs/2, 1 + imageBlobs + imageBlobs/2 // the numbers of fsyncs
	for name, test := range map[string]struct {
		failing       int64
		cause, others error // others is the result of the fsyncs that start later
		readOnly      bool
	}{
		"parent directory":          {parent, syscall.EIO, nil, false},
		"contents":                  {contents, syscall.EIO, nil, false},
		"name":                      {names, syscall.EIO, nil, true},
		"name on a full disk":       {names, syscall.ENOSPC, nil, false},
		"name after lack of space":  {names, syscall.EIO, syscall.ENOSPC, true},
		"name after lack of a file": {names, syscall.EIO, syscall.EMFILE, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "Data.fs")
				s := openBlobs(t, path, filestorage.Options{})
				putBlob(t, s, 1, "3:one")
				before := filesIn(t, path+".blobs")
				var calls atomic.Int64
				filestorage.SetBlobSync(s, func(*os.File) error {
					n := calls.Add(1)
					time.Sleep(time.Second)
					switch {
					case n == test.failing:
						time.Sleep(time.Second)
						return test.cause
					case n > test.failing:
						return test.others
					}
					return nil
				})
				if err := commitTaken(t.Context(), s, newBlobs(2, imageBlobs)); !errors.Is(err, test.cause) {
					t.Errorf("the commit returns %v, want %v", err, test.cause)
				}
				if left := filesIn(t, path+".blobs"); len(left) != len(before) {
					t.Errorf("the commit leaves %q", left)
				}
				want := 1
				if err := commitTaken(t.Context(), s, newBlobs(2, imageBlobs)); test.readOnly {
					wantErr[*storage.ReadOnlyError](t, err)
				} else if want += imageBlobs; err != nil {
					t.Errorf("the next commit fails: %v", err)
				}
				_ = s.Close() // it may have failed
				if blobs, err := checkBlobs(path); blobs != want || err != nil {
					t.Errorf("%d blobs remain, want %d: %v", blobs, want, err)
				}
			})
		})
	}
}

func TestTakenBlobsAreNotStagedBeneathAMountPoint(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	rename(t, dir, dir+".away")
	mkdir(t, dir)
	if _, err := s.TakeBlobs(t.Context(), newBlobs(1, imageBlobs)); err == nil {
		t.Error("the blobs were taken")
	}
	remove(t, dir) // fails unless it is empty
	rename(t, dir+".away", dir)
}
