package backup_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// put commits a revision of object 1 whose blob is text.
func put(t *testing.T, m *raidstorage.Mirror, text string) (raidstorage.TID, error) {
	return raidstorage.Transact(t.Context(), m, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
		return tx.PutBlob(1, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader(text), int64(len(text)))
	})
}

func mustPut(t *testing.T, m *raidstorage.Mirror, text string) raidstorage.TID {
	t.Helper()
	tid, err := put(t, m, text)
	testutil.Must(t, err)
	return tid
}

func wantBlob(t *testing.T, s raidstorage.Storage, at raidstorage.TID, want string) {
	t.Helper()
	testutil.Must(t, raidstorage.ViewAt(t.Context(), s, at, func(tx *raidstorage.Tx) error {
		blob, err := tx.OpenBlob(1)
		if err != nil {
			return err
		}
		defer blob.Close()
		got, err := io.ReadAll(blob)
		if string(got) != want {
			t.Errorf("the blob is %q, want %q", got, want)
		}
		return err
	}))
}

func wantWarning(t *testing.T, m *raidstorage.Mirror, kind string) {
	t.Helper()
	warnings := m.Status().Warnings
	if !slices.ContainsFunc(warnings, func(w raidstorage.Warning) bool { return w.Kind == kind && strings.Contains(w.Message, "offsite") }) {
		t.Errorf("no warning %s names the backup: %v", kind, warnings)
	}
}

func wantBlocked(t *testing.T, m *raidstorage.Mirror, reason string) {
	t.Helper()
	_, err := put(t, m, "fork")
	text := mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err).Error()
	if !strings.Contains(text, reason) {
		t.Errorf("the refusal lacks %q: %s", reason, text)
	}
}

func TestArchiveHasEveryCommitDespiteAPackAndAClose(t *testing.T) {
	t.Parallel()
	for name, backend := range kinds() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			m := s.open(configOf(t, backend, t.TempDir()))
			commits := map[string]raidstorage.TID{"first": mustPut(t, m, "first")}
			hasBase := func() bool { return s.archiver.Status().Restorable.Through != 0 }
			testutil.Eventually(t, time.Minute, 10*time.Millisecond, "a base", hasBase)
			for _, text := range []string{"packed away", "current"} {
				commits[text] = mustPut(t, m, text)
			}
			testutil.Must(t, m.Pack(t.Context(), raidstorage.PackOptions{Through: commits["current"]}))
			commits["last"] = mustPut(t, m, "last")
			testutil.Must(t, m.Close())

			restored := memstorage.New("restored")
			s.restore(restored)
			for text, tid := range commits {
				wantBlob(t, restored, tid, text)
			}
		})
	}
}

// simulate runs test in simulated time, with a mirror that has archived one commit and is closed.
func simulate(t *testing.T, backend kind, test func(t *testing.T, s *site, cfg raidstorage.Config, dir string)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, dir := newSite(t), t.TempDir()
		s.archiver = s.newArchiver(time.Second)
		cfg := configOf(t, backend, dir)
		work(t, s, cfg, "first")
		test(t, s, cfg, dir)
	})
}

// work runs a mirror for one commit.
func work(t *testing.T, s *site, cfg raidstorage.Config, text string) {
	t.Helper()
	m := s.open(cfg)
	mustPut(t, m, text)
	time.Sleep(time.Minute) // for a base, or for the previous owner of the archive
	testutil.Must(t, m.Close())
}

func TestVerificationRepairsFromTheBackup(t *testing.T) {
	simulate(t, file, func(t *testing.T, s *site, cfg raidstorage.Config, dir string) {
		m := s.open(cfg)
		blobs, err := filepath.Glob(dir + "/*.blobs/*/*/*/*/*/*/*/*/*.blob")
		if err != nil || len(blobs) != 2 {
			t.Fatalf("found the blobs %v: %v", blobs, err)
		}
		testutil.Must(t, errors.Join(os.Remove(blobs[0]), os.Remove(blobs[1])))
		_, err = m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true})
		testutil.Must(t, err)
		for _, path := range blobs {
			if data, err := os.ReadFile(path); string(data) != "first" {
				t.Errorf("the repaired blob is %q: %v", data, err)
			}
		}
	})
}

func TestUnreachableArchiveWarnsHoldsBackPacksAndFailsTheClose(t *testing.T) {
	simulate(t, memory, func(t *testing.T, s *site, cfg raidstorage.Config, _ string) {
		testutil.Must(t, os.Rename(s.dir, t.TempDir()+"/unmounted"))
		m := s.open(cfg)
		old := mustPut(t, m, "not archived")
		last := mustPut(t, m, "last")
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: last}); err == nil {
			t.Error("the pack was not refused")
		}
		wantBlob(t, m, old, "not archived")
		wantWarning(t, m, "backup-failing")
		if err := m.Close(); err == nil || m.Status().Condition != raidstorage.Failed {
			t.Errorf("Close returned %v, and left the mirror %v", err, m.Status().Condition)
		}
		testutil.Must(t, m.Close())
	})
}

// stuckStore takes until the end of a call's context.
type stuckStore struct{ archive.Store }

func (stuckStore) Get(ctx context.Context, _ string) (io.ReadCloser, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestPackDuringTheFinalUploadKeepsWhatIsNotArchived(t *testing.T) {
	simulate(t, memory, func(t *testing.T, s *site, cfg raidstorage.Config, _ string) {
		var err error
		s.archiver, err = archive.NewArchiver(stuckStore{archive.Dir(s.dir)}, archive.Config{})
		testutil.Must(t, err)
		m := s.open(cfg)
		old := mustPut(t, m, "not archived")
		last := mustPut(t, m, "last")
		closed := make(chan error)
		go func() { closed <- m.Close() }()
		synctest.Wait()
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: last}); err == nil {
			t.Error("the pack was not refused")
		}
		if err := <-closed; err == nil {
			t.Error("Close has not reported the failed upload")
		}
		wantBlob(t, mirrorfixture.Open(t, cfg), old, "not archived")
	})
}

func TestMirrorThatWentBackInTimeIsBlockedUntilAnAdoption(t *testing.T) {
	simulate(t, file, func(t *testing.T, s *site, cfg raidstorage.Config, dir string) {
		imageDir := t.TempDir()
		testutil.Must(t, os.CopyFS(imageDir, os.DirFS(dir)))
		image := configOf(t, file, dir)
		record, err := cfg.Membership.Load(t.Context())
		testutil.Must(t, err)
		record.Epoch = 1
		testutil.Must(t, image.Membership.CompareAndSet(t.Context(), record))
		work(t, s, cfg, "second")
		testutil.Must(t, errors.Join(os.RemoveAll(dir), os.Rename(imageDir, dir)))

		m := s.open(image)
		wantBlocked(t, m, "gone back in time")
		time.Sleep(5 * time.Second)
		wantWarning(t, m, "backup-went-back")
		testutil.Must(t, s.archive.Adopt(t.Context(), ""))
		time.Sleep(time.Minute)
		mustPut(t, m, "accepted")
	})
}

func TestReplacedMirrorIsBlockedAtEveryOpen(t *testing.T) {
	simulate(t, memory, func(t *testing.T, s *site, cfg raidstorage.Config, _ string) {
		successor := mirrorfixture.NewWorld(t, 2)
		successor.Config.Restored = true
		s.restore(successor.Disks[0])
		testutil.Must(t, s.archive.Adopt(t.Context(), ""))
		work(t, &site{t: t, archiver: s.newArchiver(time.Second)}, successor.Config, "second")

		for range 2 { // with the same archiver, as in a nested mirror
			m := s.open(cfg)
			wantBlocked(t, m, "has been replaced")
			if err := m.Close(); !errors.Is(err, archive.ErrForeign) {
				t.Errorf("Close returned %v", err)
			}
		}
	})
}

func TestEmptyMirrorIsRefusedUntilItsDatabaseIsBack(t *testing.T) {
	simulate(t, file, func(t *testing.T, s *site, cfg raidstorage.Config, _ string) {
		lost := configOf(t, file, t.TempDir())
		for range 2 { // the first attempt leaves a membership record
			m, err := backup.Open(t.Context(), lost, map[string]*archive.Archiver{"offsite": s.archiver})
			if err == nil {
				m.Close()
			}
			if !errors.Is(err, archive.ErrForeign) {
				t.Fatalf("Open returned %v", err)
			}
		}
		m := s.open(cfg)
		mustPut(t, m, "second")
		testutil.Must(t, m.Close())
	})
}

func TestEmptyMirrorStartsBesideAnArchiveThatHangs(t *testing.T) {
	simulate(t, memory, func(t *testing.T, s *site, _ raidstorage.Config, _ string) {
		var err error
		s.archiver, err = archive.NewArchiver(stuckStore{archive.Dir(s.dir)}, archive.Config{})
		testutil.Must(t, err)
		began := time.Now()
		m := s.open(configOf(t, memory, ""))
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("Open took %v", took)
		}
		mustPut(t, m, "new")
	})
}

func TestAnotherDatabaseWarnsAndLeavesTheArchiveAlone(t *testing.T) {
	simulate(t, memory, func(t *testing.T, s *site, _ raidstorage.Config, _ string) {
		cfg := configOf(t, memory, "")
		other := mirrorfixture.Open(t, cfg)
		storagetest.Commit(t, other, map[raidstorage.OID]string{2: "another database"})
		testutil.Must(t, other.Close())
		m := s.open(cfg)
		time.Sleep(5 * time.Second)
		wantWarning(t, m, "backup-refused")
		restored := memstorage.New("restored")
		s.restore(restored)
		last, err := restored.LastTID(t.Context())
		testutil.Must(t, err)
		wantBlob(t, restored, last, "first")
	})
}

func TestOpenRefusesWhatItWouldIgnore(t *testing.T) {
	t.Parallel()
	limited, repaired := configOf(t, memory, ""), configOf(t, memory, "")
	limited.PackLimit = func() (raidstorage.TID, error) { return 0, nil }
	repaired.Archives = func() []raidstorage.Archive { return nil }
	for _, cfg := range []raidstorage.Config{limited, repaired} {
		_, err := backup.Open(t.Context(), cfg, nil)
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "open with a hook", err)
	}
	_, err := backup.Open(t.Context(), configOf(t, memory, ""), map[string]*archive.Archiver{"offsite": nil})
	mirrorfixture.WantErr[*raidstorage.InvalidError](t, "open with a nil archiver", err)
}
