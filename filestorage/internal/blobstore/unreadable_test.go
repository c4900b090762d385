package blobstore

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// failReads makes the reads of the present file of blob one fail with err if they include one of the offsets.
func (r *replica) failReads(t *testing.T, err error, offsets ...int64) {
	bad, failure := os.Stat(r.path())
	testutil.Must(t, failure)
	r.Hooks().SetReadAt(func(f *os.File, b []byte, off int64) (int, error) {
		hit := slices.ContainsFunc(offsets, func(at int64) bool { return off <= at && at < off+int64(len(b)) })
		if info, _ := f.Stat(); hit && os.SameFile(info, bad) {
			return 0, err
		}
		return f.ReadAt(b, off)
	})
}

func (r *replica) wantConfined(t *testing.T, err error, outcome heal.Outcome) heal.Fault {
	t.Helper()
	wantError[*heal.ConfinedError](t, err)
	if len(r.faults) != 1 || r.faults[0].Outcome != outcome || r.faults[0].Path != r.path() || !r.faults[0].Blob {
		t.Fatalf("faults %+v, want one that is %s", r.faults, outcome)
	}
	fault := r.faults[0]
	r.faults = nil
	return fault
}

func TestUnreadableFileIsOneFault(t *testing.T) {
	loop := func(t *testing.T, path string) {
		testutil.Must(t, errors.Join(os.RemoveAll(path), os.Symlink(filepath.Base(path), path)))
	}
	for name, spoil := range map[string]func(*testing.T, *replica){
		"directory": func(t *testing.T, a *replica) {
			testutil.Must(t, errors.Join(os.Remove(a.path()), os.Mkdir(a.path(), 0o700)))
		},
		"link":        func(t *testing.T, a *replica) { loop(t, a.path()) },
		"folder":      func(t *testing.T, a *replica) { loop(t, filepath.Dir(a.path())) },
		"denied read": func(t *testing.T, a *replica) { a.failReads(t, syscall.EPERM, 0) },
		"no sums":     func(t *testing.T, a *replica) { a.dir.table.free(one); a.failReads(t, syscall.EIO, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, "good")
			spoil(t, a)
			for _, mode := range []heal.Mode{heal.Repairing, heal.Strict, heal.Unchecked, heal.Reporting} {
				_, err := read(heal.WithMode(t.Context(), mode), a.Store, one)
				if f := a.wantConfined(t, err, heal.Unreadable); f.Obstacle == "" || f.ReadError != (name == "no sums") {
					t.Errorf("mode %v: %+v", mode, f)
				}
			}
			if name == "folder" {
				_, err := a.Stamp(t.Context(), one.OID, one.TID)
				a.wantConfined(t, err, heal.Unreadable)
				_, err = a.Expects(t.Context(), one.OID, one.TID, []byte("data"), nil)
				a.wantConfined(t, err, heal.Unreadable)
				a.wantConfined(t, a.Find(t.Context(), one.OID, one.TID), heal.Unreadable)
			}
			two := Name{2, 2}
			for _, r := range []*replica{a, b} {
				commit(t, r.Store, two, "other")
				r.dir.table.free(one)
				r.dir.table.free(two)
			}
			for _, r := range []*replica{a, b} {
				if _, _, err := r.Adopt(t.Context(), []Name{one, two}, chunkSize, true); err != nil || r.LacksSums(two) {
					t.Errorf("the other blob got no sums: %v", err)
				}
			}
		})
	}
}

func TestFailureOfTheProcessOrTheDirectoryIsNoFaultOfAFile(t *testing.T) {
	a, _ := pair(t, "good")
	wantFailure := func(cause error) {
		t.Helper()
		a.failReads(t, cause, 0)
		if _, err := read(t.Context(), a.Store, one); !errors.Is(err, cause) || heal.IsConfined(err) || len(a.faults) > 0 {
			t.Errorf("got %v and the faults %+v", err, a.faults)
		}
	}
	wantFailure(syscall.ENOMEM)
	a.dir.id = "of another directory"
	wantFailure(syscall.EACCES)
}

func TestReportingChangesNothing(t *testing.T) {
	reporting := func(t *testing.T) context.Context { return heal.Direct(heal.WithMode(t.Context(), heal.Reporting)) }
	for _, c := range []struct {
		contents string
		flags    flags
		passes   bool
	}{
		{"evil", 0, false}, {"go", 0, false}, {"good, and more", 0, false}, {"evil, and more", 0, false},
		{"evil", unconfirmed, true},
	} {
		a, b := pair(t, "good")
		b.asked = func() { t.Error("a source was read") }
		want := a.dir.table.get(one).with(c.flags)
		testutil.Must(t, a.dir.table.put(one, want))
		overwrite(t, a.path(), c.contents)
		if got, err := read(reporting(t), a.Store, one); !c.passes {
			a.wantConfined(t, err, heal.Reported)
		} else if got != c.contents {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
		if a.want(t, c.contents); !a.dir.table.get(one).equal(want) || a.dir.table.get(one.lost()) != nil {
			t.Errorf("%+v: the sums have changed", c)
		}
	}
}

func TestDirectReadRepairsAndReturnsIfTheDiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, good := heal.Direct(t.Context()), noise(3*chunkSize)
		a, _ := pair(t, good)
		overwrite(t, a.path(), flipped(good, chunkSize))
		if got, err := read(ctx, a.Store, one); got != good {
			t.Errorf("got other contents, or %v", err)
		}
		a.want(t, good, heal.Repaired)

		back := make(chan struct{})
		defer close(back)
		a.Hooks().SetReadAt(func(f *os.File, b []byte, off int64) (int, error) {
			if off > 0 {
				<-back
			}
			return f.ReadAt(b, off)
		})
		_, err := read(ctx, a.Store, one)
		wantError[*diskguard.HungError](t, err)
	})
}

func TestBlobsWithNearbyBadSectorsRepairEachOther(t *testing.T) {
	good := noise(2*chunkSize + 100)
	a, b := pair(t, good)
	a.failReads(t, syscall.EIO, 10_000, 50_000, 2*chunkSize+50)
	b.failReads(t, syscall.EIO, 0, 30_000, chunkSize)
	for _, r := range []*replica{a, b} {
		wantBlob(t, r.Store, one, good)
		r.want(t, good, heal.Repaired)
	}
}
