package archive_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

const original, redacted = "personal data", "redacted"

// backedUp is a mirror of files with checked reads, which consults its running backup.
type backedUp struct {
	*site
	dir       string
	mirrorCfg raidstorage.Config
	m         *raidstorage.Mirror
	ar        atomic.Pointer[archive.Archiver]
	stop      func() error
	withholds atomic.Bool // see withholding
	tid       storage.TID // of the blob
}

// withholding is a backup that supplies no blob, so that a checked read finds no intact copy.
type withholding struct{ *archive.Blobs }

func (withholding) OpenBlob(_ context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	return nil, &storage.NotFoundError{OID: oid, Serial: serial}
}

// withBackedUp archives a blob with the original contents. Backends after the second are asynchronous.
func withBackedUp(t *testing.T, backends string, test func(*backedUp)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &backedUp{site: newSite(t, archive.Options{}), dir: t.TempDir()}
		s.cfg.Interval = 2 * time.Second
		s.mirrorCfg = raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Archives: func() []raidstorage.Archive {
			ar := s.ar.Load()
			if ar == nil {
				return nil
			}
			return []raidstorage.Archive{{Name: "offsite", Recheck: ar.Recheck,
				Blobs: func(ctx context.Context) (raidstorage.ArchivedBlobs, error) {
					blobs, err := ar.Blobs(ctx)
					if s.withholds.Load() {
						return withholding{blobs}, err
					}
					return blobs, err
				}}}
		}}
		for i, name := range strings.Split(backends, "") {
			path := filepath.Join(s.dir, name)
			s.ok(os.Mkdir(path, 0o700))
			b := filestorage.Backend(name, filepath.Join(path, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(path, "blobs")})
			if i >= 2 {
				b.Role = raidstorage.RoleAsync
			}
			s.mirrorCfg.Backends = append(s.mirrorCfg.Backends, b)
		}
		s.startServer()
		s.tid = s.storeBlob(original)
		pass(2 * s.cfg.Interval)
		test(s)
	})
}

func (s *backedUp) startServer() {
	s.m = mirrorfixture.Open(s.T, s.mirrorCfg)
	s.db = s.m
	ar, stop := s.run()
	s.ar.Store(ar)
	s.stop = stop
	pass(time.Second)
}

func (s *backedUp) stopServer() {
	s.ar.Store(nil)
	s.ok(errors.Join(s.stop(), s.m.Close()))
}

func (s *backedUp) glob(pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(s.dir, pattern))
	s.ok(err)
	return paths
}

// replace overwrites the blob's file on the named backends.
func (s *backedUp) replace(backends, contents string) {
	files := s.glob("[" + backends + "]/blobs/" + strings.Repeat("0x00/", 8) + "0x" + s.tid.String() + ".blob")
	s.count("blob files", len(files), len(backends))
	for _, file := range files {
		s.overwrite(file, contents)
	}
}

// redactWithoutSums replaces the blob on the full backends, and leaves it without sums.
func (s *backedUp) redactWithoutSums() {
	s.stopServer()
	for _, table := range slices.Concat(s.glob("*/blobs/.raidstorage-sums"), s.glob("*/Data.fs.blobsums")) {
		s.ok(os.Remove(table))
	}
	s.replace("ab", redacted)
	s.startServer()
}

// redactUnseen replaces the blob on the named backends, and makes the backup unable to supply the contents of its sums.
func (s *backedUp) redactUnseen(backends string) {
	s.withholds.Store(true)
	s.replace(backends, redacted)
}

// compare verifies the mirror, and checks how many findings remain.
func (s *backedUp) compare(accept bool, remaining int) raidstorage.VerifyReport {
	s.Helper()
	r, err := s.m.Verify(s.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true, AcceptDamage: accept})
	if s.ok(err); r.Findings-r.Repaired != int64(remaining) || r.Archives.Findings > int64(remaining) {
		s.Fatalf("want %d remaining findings: %+v", remaining, r)
	}
	return r
}

// wantAccepted checks that the redaction is complete.
func (s *backedUp) wantAccepted() {
	s.Helper()
	s.restoresBlob(s.tid, redacted)
	s.count("findings", int(s.compare(false, 0).Findings), 0)
	s.alerts(s.ar.Load())
	s.count("warnings", len(s.m.Status().Warnings), 0)
}

func (s *backedUp) bases() int { return len(s.store.keys("manifest")) }

// Otherwise a restore brings back the personal data that an operator has redacted.
func TestAcceptedBlobReplacesTheArchivedOne(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.cfg.NoExpire = true
		s.redactWithoutSums()
		s.compare(false, 2)
		s.restoresBlob(s.tid, original)

		s.compare(true, 0)
		s.wantAccepted()
		s.compare(true, 0)
		s.count("bases", s.bases(), 2)
		s.count("blobs", len(s.store.keys("blobs/")), 2)
		_, err := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		s.ok(err)

		s.stopServer()
		s.startServer()
		s.wantAccepted()
		s.replace("a", "rot")
		s.replace("b", "other rot")
		if got, err := mirrorfixture.ReadBlob(s.m.OpenBlob(s.Context(), 0, s.tid)); got != redacted || err != nil {
			s.Errorf("the blob that was repaired from the backup is %q, %v", got, err)
		}
	})
}

func TestBlobThatFailsItsSumsIsAcceptedInTheArchiveToo(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactUnseen("ab")
		s.compare(true, 0)
		s.wantAccepted()
	})
}

func TestAcceptanceThatTheArchiveHasMissedIsReportedAndRepeatable(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactUnseen("ab")
		s.failPart(0, errStore)
		if r := s.compare(true, 2); !strings.Contains(fmt.Sprint(r.Listed), errStore.Error()) {
			s.Errorf("the findings lack the cause: %v", r.Listed)
		}
		s.count("warnings", len(s.m.Status().Warnings), 1)
		s.store.setHook(nil)
		s.ok(s.stop())
		s.compare(true, 2) // the archiver is not running
		s.stopServer()
		s.startServer()
		s.compare(false, 2)
		s.compare(true, 0)
		s.wantAccepted()
	})
}

func TestArchiveKeepsItsBlobUnlessAllBackendsAgree(t *testing.T) {
	withBackedUp(t, "ab", func(s *backedUp) {
		s.redactWithoutSums()
		s.replace("b", "other contents")
		s.compare(true, 4)
		s.replace("b", redacted)
		s.ok(s.m.Disable(s.Context(), "b", "maintenance"))
		if r := s.compare(true, 1); !strings.Contains(r.Listed[0].Detail, "not accepted") {
			s.Errorf("the finding lacks the objection: %v", r.Listed[0])
		}
		s.restoresBlob(s.tid, original)
	})
}
