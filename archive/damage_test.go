package archive_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// threeSegments archives a base and three segments, and returns the tids of the segments.
func (s *site) threeSegments() (tids []storage.TID) {
	ar := s.archiver()
	for _, text := range []string{"base", "a", "b", "c"} {
		tids = append(tids, s.commit(s.db, text, "blob "+text))
		s.ok(ar.Sync(s.Context(), archive.Source{Storage: s.db, ID: "site"}))
	}
	return tids[1:]
}

func TestDamagedSegmentFailsTheRestoreAndCausesANewBase(t *testing.T) {
	for name, damage := range map[string]func(*memStore, string){
		"missing": func(s *memStore, key string) { s.set(key, nil) },
		"corrupt": (*memStore).corrupt,
	} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				tids := s.threeSegments()
				damage(s.store, s.store.keys("log/")[1])
				_, err := s.restore(archive.Target{})
				s.fails(err, archive.ErrDamaged, "last reachable time is "+pointintime.Time(tids[0]).Format(time.RFC3339Nano))
				s.restores(archive.Target{At: tids[0]}, s.clone(tids[0]))
				ar, _ := s.run()
				pass(time.Hour)
				s.alerts(ar)
				s.count("bases", len(s.store.keys("manifest")), 2)
				s.restores(archive.Target{}, s.db)
				_, err = s.open().Verify(s.Context(), archive.VerifyOptions{})
				s.ok(err)
				_, err = s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
				s.fails(err, archive.ErrDamaged, "")
			})
		})
	}
}

func TestReaderListsAgainAfterAMerge(t *testing.T) {
	withSite(t, func(s *site) {
		tids := s.threeSegments()
		p, err := s.open().Resolve(s.Context(), archive.Target{At: tids[1]})
		s.ok(err)
		s.run()
		pass(4 * time.Hour)
		s.count("segments", len(s.store.keys("log/")), 1)
		db, err := s.copyOf(p.Iterate(s.Context(), 0, storage.MaxTID))
		s.ok(err)
		s.restores(archive.Target{At: tids[1]}, db)
		s.restores(archive.Target{}, s.db)
	})
}

func TestBlobLostInTheArchiveIsUploadedAgain(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		s.store.set(s.store.keys("blobs/")[0], nil)
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrMissingBlob, "1 of 4 blobs")
		_, err = s.restore(archive.Target{AllowMissingBlobs: true})
		s.ok(err)
		s.run()
		s.count("bases", len(s.store.keys("manifest")), 1)
		s.restores(archive.Target{}, s.db)

		s.store.corrupt(s.store.keys("blobs/")[0])
		_, err = s.restore(archive.Target{})
		s.fails(err, archive.ErrDamaged, "hash")
		_, err = s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.fails(err, archive.ErrDamaged, "hash")
		pass(time.Hour)
		s.restores(archive.Target{}, s.db)
	})
}

func TestVerificationWithoutATempDirRaisesAnOverdueAlert(t *testing.T) {
	withSite(t, func(s *site) {
		s.cfg.TempDir = filepath.Join(s.cfg.TempDir, "missing")
		s.commit(s.db, "a")
		ar, _ := s.run()
		s.alerts(ar, archive.AlertOverdue)
		if st := ar.Status(); st.LastError != "" || !strings.Contains(st.Alerts[0].Text, "does not exist") || !strings.Contains(st.Alerts[0].Hint, "temp-dir") {
			s.Errorf("status = %+v, want only an alert about the missing directory", st)
		}
		s.ok(os.Mkdir(s.cfg.TempDir, 0o700))
		pass(time.Minute)
		s.alerts(ar)
	})
}

func TestMalformedObjectsAreIgnoredOrReported(t *testing.T) {
	withSite(t, func(s *site) {
		s.threeSegments()
		for _, key := range []string{"log/x", "log/../../y", "log/1-00000000/2-1-x.tar.zst", "base/a-b-c-d/e", "runs/x.json", "blobs/a"} {
			s.store.set(key, []byte("junk"))
		}
		s.restores(archive.Target{}, s.db)
		s.removeCopies()
		manifest := s.store.keys("manifest")[0]
		s.store.set(manifest, bytes.Replace(s.store.snapshot()[manifest].data, []byte("000000-"), []byte("../../"), 1))
		_, err := s.restore(archive.Target{})
		s.fails(err, archive.ErrDamaged, "missing")
	})
}

func TestExpiryKeepsTheWindowAndCollectsBlobs(t *testing.T) {
	for name, noExpire := range map[string]bool{"by the archiver": false, "elsewhere": true} {
		t.Run(name, func(t *testing.T) {
			withSite(t, func(s *site) {
				s.cfg.NoExpire, s.cfg.Retention = noExpire, 4*time.Hour
				old := s.commit(s.db, "a", "packed away")
				ar, stop := s.run()
				last := s.commit(s.db, "b", "current")
				pass(time.Hour)
				s.pack(s.db, last)
				pass(6 * time.Hour)
				s.count("bases", len(s.store.keys("manifest")), 2)
				_, err := s.restore(archive.Target{At: old})
				s.ok(err)
				pass(6 * time.Hour)
				s.alerts(ar)
				if s.ok(stop()); noExpire {
					s.count("deletions", len(s.store.called("delete")), 0)
					for _, s.store.behind = range []time.Duration{day, 0} { // a store that disagrees about the time prevents expiry
						s.count("bases", len(s.store.keys("manifest")), 2)
						_, err := s.open().Expire(s.Context(), archive.ExpireOptions{Retention: s.cfg.Retention})
						s.ok(err)
					}
				}
				s.count("bases", len(s.store.keys("manifest")), 1)
				s.count("blobs", len(s.store.keys("blobs/")), 1)
				s.restores(archive.Target{}, s.db)
				_, err = s.restore(archive.Target{At: old})
				s.fails(err, archive.ErrOutOfRange, "")
			})
		})
	}
}

// fileMirror returns a mirror of the files a.fs and b.fs in dir.
func fileMirror(t *testing.T, dir string) *raidstorage.Mirror {
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	for _, name := range []string{"a", "b"} {
		path := filepath.Join(dir, name)
		cfg.Backends = append(cfg.Backends, mirrorfixture.Unchecked(filestorage.Backend(name, path+".fs", filestorage.Options{BlobDir: path})))
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}

const blobRecord = "cZODB.blob\nBlob\nq\x00.N."

func (s *site) storeBlob(contents string) storage.TID {
	rev, _ := s.db.LoadBefore(s.Context(), 0, storage.MaxTID)
	return storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(s.Context(), txn, 0, rev.Serial, []byte(blobRecord), strings.NewReader(contents))
	})
}

func TestBlobLostInTheMirrorIsRecordedAsLost(t *testing.T) {
	t.Parallel()
	s, dir := newSite(t, archive.Options{}), t.TempDir()
	s.db = fileMirror(t, dir)
	s.storeBlob("lost")
	s.ok(filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if strings.HasSuffix(path, ".blob") {
			return os.Remove(path)
		}
		return err
	}))
	s.storeBlob("present")
	ar := s.archiver()
	s.ok(ar.Sync(t.Context(), archive.Source{Storage: s.db}))
	s.alerts(ar, archive.AlertLostBlobs)
	report, err := s.open().Verify(t.Context(), archive.VerifyOptions{Full: true, Source: s.db})
	if err != nil || report.LostBlobs != 1 || report.Blobs != 1 || !report.Recorded {
		t.Errorf("Verify = %+v, %v", report, err)
	}
}

// Without rule B9: The backup gives corrupted data a valid checksum, and outlives the intact
// replica.
func TestCorruptionInTheSourceIsNeverArchivedAsIntact(t *testing.T) {
	t.Parallel()
	s, dir := newSite(t, archive.Options{}), t.TempDir()
	m := fileMirror(t, dir)
	for _, text := range []string{"first", "second", "third"} {
		storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled(text)})
	}
	s.db = m
	want := s.clone(storage.MaxTID)
	flip := func(file, text string) {
		data, err := os.ReadFile(filepath.Join(dir, file))
		s.ok(err)
		f, err := os.OpenFile(filepath.Join(dir, file), os.O_WRONLY, 0)
		s.ok(err)
		defer f.Close()
		_, err = f.WriteAt([]byte("X"), int64(bytes.Index(data, []byte(text))))
		s.ok(err)
	}
	flip("a.fs", "first")
	flip("b.fs", "second")
	s.ok(s.sync(m, "site"))
	s.restores(archive.Target{}, want)

	flip("a.fs", "second")
	s = newSite(t, archive.Options{})
	ar := s.archiver()
	s.ok(ar.Sync(t.Context(), archive.Source{Storage: m}))
	s.restoresMarks(false, true, false)
	s.alerts(ar, archive.AlertCorrupt)
	if got := m.Status().Condition; got != raidstorage.Optimal {
		t.Errorf("the backup has left the mirror %v", got)
	}
}
