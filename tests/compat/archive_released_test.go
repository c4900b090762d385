//go:build interop

package compat

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withoutGenerations is release 0.7.0. It only writes the data from which these tests start.
const withoutGenerations = "0fd1441"

// backedUpSite is a mirror of the backends a and b with a backup. Objects 1 and 2 have blobs.
type backedUpSite struct {
	*testServer
	released string
	blobs    raidstorage.TID
}

// newBackedUpSite returns a site that has never run. The directory "unpacked" has its database before a pack.
func newBackedUpSite(t *testing.T) *backedUpSite {
	t.Parallel()
	path, err := exec.CommandContext(t.Context(), "../../.ci/released", withoutGenerations).Output()
	testutil.Must(t, err)
	s := &backedUpSite{testServer: newServer(t), released: strings.TrimSpace(string(path))}
	conf := []string{"<raidstorage main>", "state-dir " + s.dir + "/state", "free-space-warning off", "<backup local>", "url " + s.dir + "/archive", "interval 10ms", "</backup>"}
	for _, name := range []string{"a", "b"} {
		dir := s.dir + "/" + name
		testutil.Must(t, os.Mkdir(dir, 0o700))
		conf = append(conf, "<filestorage "+name+">", "path "+dir+"/Data.fs", "blob-dir "+dir+"/blobs", "</filestorage>")
	}
	s.configure(append(conf, "</raidstorage>"))
	mustRun(t, "backup", "init", s.dir+"/archive")

	db := openFile(t, s.dir+"/a")
	s.blobs = storagetest.Transact(t, db, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		for i, text := range []string{"contract", "invoice", "deleted attachment"} {
			testutil.Must(t, storage.StoreBlob(t.Context(), txn, raidstorage.OID(i+1), 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(text)))
		}
		return nil
	})
	packed := storagetest.Commit(t, db, map[raidstorage.OID]string{0: storagetest.Pickled("root", 1, 2)})
	storagetest.Commit(t, db, map[raidstorage.OID]string{0: storagetest.Pickled("old class", 1, 2)})
	storagetest.Commit(t, db, map[raidstorage.OID]string{0: storagetest.Pickled("latest", 1, 2)})
	testutil.Must(t, db.Close())
	testutil.Must(t, os.CopyFS(s.dir+"/unpacked", os.DirFS(s.dir+"/a")))
	db = openFile(t, s.dir+"/a")
	testutil.Must(t, db.Pack(t.Context(), raidstorage.PackOptions{Through: packed, GC: true}))
	testutil.Must(t, db.Close())
	return s
}

func (s *backedUpSite) glob(pattern string) []string {
	paths, err := filepath.Glob(s.dir + "/" + pattern)
	testutil.Must(s.t, err)
	return paths
}

func (s *backedUpSite) remove(pattern string) {
	for _, path := range s.glob(pattern) {
		testutil.Must(s.t, os.RemoveAll(path))
	}
}

func (s *backedUpSite) setBlob(dir string, oid raidstorage.OID, text string) {
	name := dir + "/blobs/" + blobdir.File("bushy", oid, s.blobs)
	s.remove(name)
	writeFile(s.t, s.dir+"/"+name, []byte(text))
}

// serve runs a program until both backends are in sync, and the archive has at least the given number of verifications.
func (s *backedUpSite) serve(path string, verifications int) {
	s.t.Helper()
	s.startProgram(path)
	eventually(s.t, "a verified backup", func() bool {
		_, line := program(s.t, path)("status", "-admin", s.dir+"/admin")
		return strings.Contains(line, "in_sync'=2;") && len(s.glob("archive/base/*/verified-*")) >= verifications
	})
	s.stop()
}

func (s *backedUpSite) run(path string, args ...string) {
	s.t.Helper()
	if out, err := exec.CommandContext(s.t.Context(), path, args...).CombinedOutput(); err != nil {
		s.t.Fatalf("%s %v: %v\n%s", path, args, err, out)
	}
}

// restores checks which of some texts are in the database that a program restores.
func (s *backedUpSite) restores(path string, want ...string) {
	s.t.Helper()
	dir := s.t.TempDir()
	s.run(path, "restore", s.dir+"/archive", dir+"/Data.fs", "-blob-dir", dir+"/blobs")
	log, err := os.ReadFile(dir + "/Data.fs")
	testutil.Must(s.t, err)
	all := string(log) + strings.Join(contents(s.t, openFile(s.t, dir)), "\n")
	texts := []string{"new class", "contract", "SIGNED CONTRACT", "invoice", "invoiXe", "deleted attachment"}
	if got := slices.DeleteFunc(texts, func(text string) bool { return !strings.Contains(all, text) }); !slices.Equal(got, want) {
		s.t.Fatalf("%s restores %q, want %q", path, got, want)
	}
}

func TestUpgradeCuresTheBackupOfARestoredSite(t *testing.T) {
	s := newBackedUpSite(t)
	s.serve(s.released, 1)
	s.run(s.released, "restore", "-config", s.dir+"/zeo.conf", "-yes", "-from", s.dir+"/unpacked/Data.fs", "-blob-dir", s.dir+"/unpacked/blobs")
	s.serve(s.released, 1)
	s.restores(s.released, "contract", "invoice")

	s.setBlob("a", 2, "invoiXe")
	s.setBlob("b", 2, "invoiXe")
	s.serve(build(t), 2)
	s.restores(build(t), "contract", "invoice", "deleted attachment")
}

// convert rewrites a record and a blob on both backends, under their tids.
func (s *backedUpSite) convert() {
	t, dir := s.t, s.t.TempDir()
	from, to := openFile(t, s.dir+"/a"), openFile(t, dir)
	for txn, err := range from.Iterate(t.Context(), 0, raidstorage.MaxTID) {
		testutil.Must(t, err)
		storagetest.Transact(t, to, txn.Meta, func(copied raidstorage.Txn) error {
			for r, err := range txn.Records {
				testutil.Must(t, err)
				r.Data = bytes.ReplaceAll(r.Data, []byte("old class"), []byte("new class"))
				testutil.Must(t, copied.Restore(t.Context(), r))
			}
			return nil
		})
	}
	testutil.Must(t, from.Close())
	testutil.Must(t, to.Close())
	for _, name := range []string{"a", "b"} {
		s.remove(name)
		testutil.Must(t, os.CopyFS(s.dir+"/"+name, os.DirFS(dir)))
		s.remove(name + "/Data.fs.*")
		s.setBlob(name, 1, "SIGNED CONTRACT")
	}
}

func TestUpgradeCuresTheBackupOfAConvertedSite(t *testing.T) {
	s := newBackedUpSite(t)
	s.serve(s.released, 1)
	s.convert()
	s.remove("archive/base/*/verified-*") // the weekly verification is due
	s.serve(s.released, 1)
	s.restores(s.released, "new class", "contract", "invoice")

	s.setBlob("a", 2, "invoiXe")
	s.serve(build(t), 2)
	s.restores(build(t), "new class", "SIGNED CONTRACT", "invoice")
}

func TestUpgradeWritesNoBase(t *testing.T) {
	s := newBackedUpSite(t)
	s.remove("a/Data.fs.*")
	s.serve(s.released, 1)
	s.serve(build(t), 2)
	if bases := s.glob("archive/base/*"); len(bases) != 1 {
		t.Errorf("the bases are %v", bases)
	}
}
