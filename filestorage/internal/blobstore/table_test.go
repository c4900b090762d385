package blobstore

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func sumsOf(contents string) *sums {
	sum := new(sums)
	sum.add([]byte(contents))
	return sum
}

// fakeSums returns the sums of a blob with n chunks.
func fakeSums(n int, seed uint32) *sums {
	sum := &sums{size: int64(n) * chunkSize}
	for i := range n {
		sum.crcs = append(sum.crcs, seed+uint32(i))
	}
	return sum
}

func TestTableFormatIsStable(t *testing.T) {
	s := encode(Name{1, 2}, sumsOf("123456789"))[0]
	const want = "4096 164478976 00000000000000010000000000000002000000000000000000000009a73245a0e3069283000000000000000000000000000000000000000000000000f443c120"
	if got := fmt.Sprintf("%d %d %x", s.bucket(0), s.bucket(7), s); got != want {
		t.Error(got)
	}
}

func TestTableGrowsAndReusesItsSlots(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir)
	const blobs = 800
	for tid := range storage.TID(5) {
		for i := range blobs {
			testutil.Must(t, s.dir.table.put(Name{storage.OID(i), tid + 1}, fakeSums(i%16, uint32(i))))
		}
		closeStore(t, s)
		s = openStore(t, dir)
		for i := range blobs {
			name := Name{storage.OID(i), tid + 1}
			if got := s.dir.table.get(name); !got.equal(fakeSums(i%16, uint32(i))) {
				t.Fatalf("%v has the sums %v", name, got)
			}
			s.dir.table.free(name)
		}
	}
	b, err := os.ReadFile(s.dir.table.path())
	if testutil.Must(t, err); int64(len(b)) > levelStart(3) || len(bytes.Trim(b, "\x00")) > 0 {
		t.Errorf("the table of %d bytes is too large, or not empty", len(b))
	}
}

func TestDamagedOrTornEntryMeansNoSums(t *testing.T) {
	table := openStore(t, t.TempDir()).dir.table
	testutil.Must(t, table.put(one, fakeSums(9, 1)))
	for part, good := range encode(one, fakeSums(9, 1)) {
		versions := []slot{{}, encode(one, fakeSums(9, 2))[part]}
		for i := range good {
			versions = append(versions, slot([]byte(flipped(string(good[:]), i))))
		}
		for _, s := range append(versions, good) {
			_, err := table.f.Load().WriteAt(s[:], good.bucket(0))
			if testutil.Must(t, err); (table.get(one) != nil) != (s == good) {
				t.Fatalf("slot %x gives the sums %v", s, table.get(one))
			}
		}
	}
}

func TestTableIsSyncedOnlyWhenANameGetsOtherContents(t *testing.T) {
	s, syncs := openStore(t, t.TempDir()), 0
	s.dir.table.syncFile = func(*os.File) error { syncs++; return nil }
	commit(t, s, one, "aborted")
	s.RemoveAborted(t.Context(), []Name{one})
	if commit(t, s, Name{1, 2}, "orphan"); syncs != 0 {
		t.Errorf("%d fsyncs for ordinary commits", syncs)
	}
	commit(t, s, one, "other")
	if commit(t, s, Name{1, 2}, "other"); syncs != 2 {
		t.Errorf("%d fsyncs for two reused names", syncs)
	}
}

func TestUnusableTableStopsNoCommit(t *testing.T) {
	a := new(replica).start(t, t.TempDir())
	testutil.Must(t, os.Mkdir(a.dir.table.path(), 0o777))
	commit(t, a.Store, one, "good")
	wantBlob(t, a.Store, one, "good")
}

func TestOnlyRemovedBlobsLoseTheirSums(t *testing.T) {
	s := openStore(t, t.TempDir())
	truncated, byPython := Name{2, 1}, Name{3, 1}
	commit(t, s, one, "newer than the list")
	testutil.Must(t, os.Remove(commit(t, s, byPython, "x")))
	testutil.Must(t, s.PruneSums(nil, t.Context().Err))
	commit(t, s, truncated, "x")
	s.RemoveTruncated(t.Context(), []Name{truncated})
	for _, name := range []Name{one, truncated, byPython} {
		if got := s.dir.table.get(name); (got != nil) != (name == one) {
			t.Errorf("%v has the sums %v", name, got)
		}
	}
}

func TestEveryWayToStoreABlobRecordsItsSums(t *testing.T) {
	s, ctx, good := openStore(t, t.TempDir()), t.Context(), noise(chunkSize+5)
	s.Hooks().SetUnwritten(0)
	s.Hooks().SetBulk(1, func(*os.File) error { return nil })
	name, u := one, Upload{OID: one.OID}
	done := func(way string, err error) {
		t.Helper()
		if testutil.Must(t, errors.Join(err, s.SyncDeferred())); !s.dir.table.get(name).equal(sumsOf(good)) {
			t.Errorf("%s: the sums are %v", way, s.dir.table.get(name))
		}
		name.TID++
	}
	accept := func(b *Staged) error { finish(t, s, b, name, true); return nil }
	file := func() string {
		path := filepath.Join(t.TempDir(), "upload")
		testutil.Must(t, os.WriteFile(path, []byte(good), 0o600))
		return path
	}
	done("stream", s.Stage(ctx, u, io.MultiReader(strings.NewReader(good[:7]), strings.NewReader(good[7:])), accept))
	for _, way := range []string{"deferred", "bulk"} {
		done(way, s.Stage(ctx, Upload{OID: one.OID, Deferred: true}, strings.NewReader(good), accept))
	}
	done("move", s.StageFile(ctx, u, file(), accept))
	for _, path := range []string{file(), ""} {
		taken, err := s.Take(ctx, []storage.NewBlob{{OID: one.OID, Path: path, Bytes: io.NewSectionReader(strings.NewReader(good), 0, int64(len(good)))}})
		testutil.Must(t, err)
		blob, err := taken[0].Open(ctx)
		testutil.Must(t, err)
		done("take "+path, errors.Join(s.Stage(ctx, u, blob, accept), blob.Close()))
	}
	f, err := os.Open(file())
	testutil.Must(t, err)
	done("share", errors.Join(s.Stage(ctx, u, &blobdir.Existing{File: f, Own: true}, accept), f.Close()))
	_, err = s.InstallEarlier(ctx, one.TID, name, false)
	done("undo", err)

	stamp, _ := s.dir.stamp(commit(t, s, name, "outvoted"))
	sum, _ := storage.SumBlob(ctx, strings.NewReader(good))
	repair, err := s.StageRepair(ctx, name.OID, name.TID, sum, strings.NewReader(good))
	testutil.Must(t, err)
	_, err = repair.Place(ctx, stamp)
	done("repair", err)
}
