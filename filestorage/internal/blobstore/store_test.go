package blobstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// openStore opens the store of a data file in dir.
func openStore(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := Open(t.Context(), filepath.Join(dir, "blobs"), Options{
		DataFile: filepath.Join(dir, "Data.fs"), Sync: true, Log: slog.New(slog.DiscardHandler), ReadTimeout: diskguard.NoTimeout,
		SetAside: setaside.New(filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs"), false),
		IOError:  func(op string, err error) error { return fmt.Errorf("%s: %w", op, err) },
		Fail:     func(reason string, err error) { t.Errorf("%s: %v", reason, err) },
	})
	testutil.Must(t, err)
	s.Hooks().SetSync(func(*os.File) error { return nil })
	t.Cleanup(func() { closeStore(t, s) })
	return s
}

func closeStore(t testing.TB, s *Store) {
	t.Helper()
	s.Stop()
	s.Wait()
	testutil.Must(t, s.Close())
}

func stage(t testing.TB, s *Store, u Upload, contents string) (staged *Staged) {
	t.Helper()
	testutil.Must(t, s.Stage(t.Context(), u, strings.NewReader(contents), func(b *Staged) error { staged = b; return nil }))
	return staged
}

func finish(t testing.TB, s *Store, staged *Staged, name Name, deferred bool) {
	t.Helper()
	_, err := s.Install(t.Context(), staged, name, deferred)
	testutil.Must(t, err)
	if !deferred {
		testutil.Must(t, s.SyncInstalled(t.Context(), []Name{name}))
	}
	s.Finish([]*Staged{staged})
	s.Drop(t.Context(), []*Staged{staged})
}

// commit stores a blob and returns its path.
func commit(t testing.TB, s *Store, name Name, contents string) string {
	t.Helper()
	finish(t, s, stage(t, s, Upload{OID: name.OID}, contents), name, false)
	return s.Path(name.OID, name.TID)
}

func read(ctx context.Context, s *Store, name Name) (string, error) {
	r, err := s.Open(ctx, name.OID, name.TID)
	if err != nil {
		return "", err
	}
	b, err := io.ReadAll(r)
	return string(b), errors.Join(err, r.Close())
}

func wantBlob(t testing.TB, s *Store, name Name, want string) {
	t.Helper()
	if got, err := read(t.Context(), s, name); got != want || err != nil {
		t.Fatalf("blob %v: got %.20q (%d bytes), %v; want %.20q (%d bytes)", name, got, len(got), err, want, len(want))
	}
}

func wantFiles(t testing.TB, dir string, want ...Name) {
	t.Helper()
	got, err := List(t.Context(), dir, false)
	testutil.Must(t, err)
	if !slices.Equal(got.Names, want) || len(got.Temps) > 0 {
		t.Fatalf("%s has %v and %q, want only %v", dir, got.Names, got.Temps, want)
	}
}

func TestContentsAreSyncedBeforeTheNameAndTheNameBeforeTheVoteReturns(t *testing.T) {
	s := openStore(t, t.TempDir())
	final := s.Path(1, 1)
	var contents, name bool
	s.Hooks().SetSync(func(f *os.File) error {
		contents = contents || isTemp(filepath.Base(f.Name())) && !osfile.Exists(final)
		name = name || f.Name() == filepath.Dir(final) && osfile.Exists(final)
		return nil
	})
	if commit(t, s, Name{1, 1}, "one"); !contents || !name {
		t.Errorf("contents synced: %v, name synced: %v", contents, name)
	}
}

func TestBulkBlobIsNamedBetweenTwoSyncsWhenItIsRead(t *testing.T) {
	s := openStore(t, t.TempDir())
	var named []bool
	s.Hooks().SetUnwritten(0)
	s.Hooks().SetBulk(0, func(*os.File) error { named = append(named, osfile.Exists(s.Path(1, 1))); return nil })
	finish(t, s, stage(t, s, Upload{OID: 1, Deferred: true}, "one"), Name{1, 1}, true)
	if wantBlob(t, s, Name{1, 1}, "one"); !slices.Equal(named, []bool{false, true}) {
		t.Errorf("the name existed at the syncs: %v", named)
	}
}

func TestUncommittedBlobsLeaveNoFiles(t *testing.T) {
	s := openStore(t, t.TempDir())
	refuse := func() error {
		return s.Stage(t.Context(), Upload{OID: 1}, strings.NewReader("refused"), func(*Staged) error { return fs.ErrInvalid })
	}
	if err := refuse(); !errors.Is(err, fs.ErrInvalid) {
		t.Error(err)
	}
	s.Drop(t.Context(), []*Staged{stage(t, s, Upload{OID: 2}, "dropped")})
	_, err := s.Install(t.Context(), stage(t, s, Upload{OID: 3}, "aborted"), Name{3, 1}, false)
	testutil.Must(t, err)
	s.RemoveAborted(t.Context(), []Name{{3, 1}})
	wantFiles(t, s.Dir())

	stage(t, s, Upload{OID: 4}, "still open")
	closeStore(t, s)
	if err := refuse(); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("staging in a closed store: %v", err)
	}
	wantFiles(t, s.Dir())
}

func TestOrphanStaysIfItMayBeTheLastCopy(t *testing.T) {
	s := openStore(t, t.TempDir())
	for name, mayBeBlob := range map[Name]bool{{1, 1}: true, {2, 1}: false} {
		commit(t, s, name, "orphan")
		testutil.Must(t, s.RemoveOrphan(name, func() (bool, error) { return mayBeBlob, nil }))
	}
	wantFiles(t, s.Dir(), Name{1, 1})
}

func TestTruncatedBlobSurvivesBesideTheSavedLog(t *testing.T) {
	s := openStore(t, t.TempDir())
	commit(t, s, Name{1, 1}, "stays")
	commit(t, s, Name{1, 2}, "truncated")
	saved := s.opts.DataFile + ".tr0"
	testutil.Must(t, s.Save(t.Context(), saved, []Name{{1, 2}}))
	s.RemoveTruncated(t.Context(), []Name{{1, 2}})
	wantFiles(t, s.Dir(), Name{1, 1})
	wantFiles(t, saved+savedlog.BlobsSuffix, Name{1, 2})
}

func TestSweepSparesNeededBlobsAndTheContentsOfLinks(t *testing.T) {
	s := openStore(t, t.TempDir())
	packed, restored, link := Name{1, 1}, Name{1, 2}, Name{1, 3}
	testutil.Must(t, os.Symlink(commit(t, s, packed, "shared"), s.Path(link.OID, link.TID)))
	commit(t, s, restored, "needed again")
	sweep, err := s.BeginSweep(t.Context(), []Name{packed, restored}, true)
	testutil.Must(t, err)
	testutil.Must(t, errors.Join(sweep.Remove(packed, false), sweep.Remove(restored, true), sweep.LinkOld(link)))
	wantFiles(t, s.Dir(), restored, link)
	wantFiles(t, s.Dir()+".old", packed, restored, link)
	wantBlob(t, s, link, "shared")
}
