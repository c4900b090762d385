//go:build interop && linux

package recoverytests

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// inS3 is the database whose backup is in a bucket. The others use directories.
const inS3 = "catalog"

type bucket struct {
	env    []string // for the processes that use it
	denied atomic.Bool
}

func newBucket(t *testing.T) *bucket {
	b, objects := new(bucket), new(testutil.Bucket)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if b.denied.Load() {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		objects.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	b.env = []string{"AWS_ENDPOINT_URL=" + server.URL, "AWS_ACCESS_KEY_ID=testkey", "AWS_SECRET_ACCESS_KEY=testsecret"}
	return b
}

func (s *site) archive(db string) string {
	if db == inS3 {
		return "s3://bucket/" + db
	}
	return filepath.Join(s.dir, "archive-"+db)
}

// denyArchive revokes the server's access to the backup of a database, or returns it.
func (s *site) denyArchive(db string, denied bool) {
	switch {
	case db == inS3:
		s.bucket.denied.Store(denied)
	case denied:
		testutil.Must(s.t, os.Chmod(s.archive(db), 0))
	default:
		testutil.Must(s.t, os.Chmod(s.archive(db), 0o700))
	}
}

// elsewhere runs zeoraid as on a machine that has only the backups.
func (s *site) elsewhere(args ...string) ([]byte, error) {
	cmd := exec.CommandContext(s.t.Context(), program, args...)
	cmd.Env = s.bucket.env
	return cmd.CombinedOutput()
}

// checkBackups waits until each backup is healthy, and then compares a restore of it with all the records and
// blobs that a client reads. The clients must be paused.
func (s *site) checkBackups() {
	s.t.Helper()
	for _, db := range s.databases {
		s.servedClients()[0].host.checkBackup(db)
	}
}

func (h *host) checkBackup(db string) {
	h.t.Helper()
	ctx, dir := h.t.Context(), testutil.MemoryDir(h.t)
	if !h.awaitHealthyBackup(db) {
		return
	}
	if out, err := h.elsewhere("restore", "-blob-dir", dir+"/blobs", h.archive(db), dir+"/Data.fs"); err != nil {
		h.t.Fatalf("the backup of %s is healthy, but its restore fails: %v: %s", db, err, out)
	}
	restored, err := filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs", ReadOnly: true})
	testutil.Must(h.t, err)
	defer restored.Close()
	served, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{h.address(zeoPort)}, Storage: db, ReadOnly: true, TempDir: dir})
	testutil.Must(h.t, err)
	defer served.Close()
	h.await("a read of "+db, func() error {
		differences, err := mirrorfixture.CompareRestored(ctx, served, restored)
		if len(differences) > 0 {
			h.t.Fatalf("the backup of %s is healthy, but its restore differs: %v", db, differences)
		}
		return err
	})
	h.step("the backup of %s restores what clients read", db)
}

// awaitHealthyBackup waits until the backup has no warning and no lag. It returns false if none is configured.
func (h *host) awaitHealthyBackup(db string) (exists bool) {
	h.t.Helper()
	h.await("a healthy backup of "+db, func() error {
		var status struct{ Mirrors []admin.Mirror }
		body, err := h.status()
		if err := cmp.Or(err, json.Unmarshal(body, &status)); err != nil {
			return err
		}
		for _, m := range filter(status.Mirrors, func(m admin.Mirror) bool { return m.Name == db }) {
			if exists = len(m.Backups) > 0; !exists {
				return nil
			}
			if b := m.Backups[0]; b.State == admin.BackupArchiving && len(b.Warnings) == 0 && b.RestorableThrough == m.LastTID {
				return nil
			}
		}
		return errors.New(string(body))
	})
	return exists
}

// The files of another server have the site's tids, but other blobs.
func TestBackupFollowsARestoreOfOtherBlobsAndARewind(t *testing.T) {
	t.Parallel()
	for name, hosts := range map[string]layout{"server": standalone, "cluster": withWitness} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, hosts)
			h := s.hosts[0]
			s.awaitBackup()
			state, since := maps.Clone(s.current), time.Now()
			for _, db := range databases() {
				h.spawn(serverUser, "sh -ec 'mkdir $0; cp -r data/one/$0/Data.fs data/one/$0/blobs $0' "+db).succeed()
				h.run(`find ` + db + ` -name '*.blob' -exec sed -i 's/.*/\U&+/' {} +`) // the same length would count as decay
				h.spawn(root, restore+" -yes -mirror "+db+" -from ./"+db+"/Data.fs -blob-dir "+db+"/blobs").follow()
				s.awaitHealthy()
			}
			s.expect(state, since)
			for _, replica := range s.replicas() {
				replica.run(`sh -ec 'for d in data/*/*/blobs; do grep -rq MAIN- $d/0x00; done'`)
			}

			at, state := s.mark()
			since = time.Now()
			s.awaitHealthy().run("zeoraid rewind -config zeoraid.conf -yes -to " + at)
			s.expect(state, since)
		})
	}
}
