package main

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// rottingSite is a server with the backends a and b, and without a backup. Its data has no sums yet, as after an upgrade.
type rottingSite struct {
	*server
	t    *testing.T
	a, b string // the data files
}

func newRottingSite(t *testing.T) rottingSite {
	dir := t.TempDir()
	conf := writeBackupConfig(t, dir, "<filestorage b>\npath DIR/b.fs\nblob-dir DIR/b\n</filestorage>\nauto-recover off")
	s, stop := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	c := client(t, s.zeo)
	for oid, text := range []string{"root", "balance", "later", "last"} {
		storagetest.Commit(t, c, map[storage.OID]string{storage.OID(oid): storagetest.Pickled(text)})
	}
	stop()
	s.exitStatus(t)
	if err := errors.Join(os.Remove(dir+"/disk/Data.fs.sums"), os.Remove(dir+"/b.fs.sums")); err != nil {
		t.Fatal(err)
	}
	s, _ = startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	return rottingSite{s, t, dir + "/disk/Data.fs", dir + "/b.fs"}
}

func (s rottingSite) expect(status int, text string, args ...string) {
	s.t.Helper()
	expectOutput(s.t, status, text, append(args, "-admin", s.admin)...)
}

// flip changes a bit at a distance from the data of the second transaction.
func (s rottingSite) flip(path string, distance int) {
	log, readErr := os.ReadFile(path)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err := errors.Join(readErr, err); err != nil {
		s.t.Fatal(err)
	}
	at := bytes.LastIndex(log, []byte(storagetest.Pickled("balance"))) + distance
	_, err = f.WriteAt([]byte{log[at] ^ 1}, int64(at))
	if err := errors.Join(err, f.Close()); err != nil {
		s.t.Fatal(err)
	}
}

func TestReplacingTheOnlyIntactDiskAdvisesKeepingIt(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t)
	s.flip(s.a, bytes.Index([]byte(storagetest.Pickled("balance")), []byte("balance")))
	s.expect(exitFindings, "record differs", "verify", "-keep-all")
	s.expect(exitClean, "keep the old files of b", "disable", "b")
	if err := errors.Join(os.Remove(s.b), os.RemoveAll(s.b+".index")); err != nil {
		t.Fatal(err)
	}
	s.expect(exitClean, "keep the old files of b", "recover", "-wait", "b")
}

func TestReplacingTheOnlyDiskWithABlobAdvisesKeepingIt(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t)
	storagetest.Transact(t, client(t, s.zeo), storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 9, 0, []byte(blobClassRecord), bytes.NewReader([]byte("invoice")))
	})
	s.expect(exitClean, "", "disable", "b")
	dir := filepath.Dir(s.b)
	if err := errors.Join(os.RemoveAll(dir+"/disk/blobs/0x00"), os.Remove(s.b), os.RemoveAll(s.b+".index"), os.Rename(dir+"/b", dir+"/old")); err != nil {
		t.Fatal(err)
	}
	s.expect(exitFindings, "blob", "verify", "-blobs")
	s.expect(exitClean, "keep the old files of b", "recover", "-wait", "b")
}

func TestDetailsAndMetricsCountChecksumErrorsAndRepairs(t *testing.T) {
	t.Parallel()
	s := newRottingSite(t)
	s.expect(exitClean, "identical", "verify") // records the sums
	s.flip(s.a, 3)
	s.expect(exitClean, "repaired from", "verify")
	for _, line := range []string{"checked reads     100%", "checksum errors   1; check the disk", "repairs           1\n"} {
		s.expect(exitClean, line, "details")
	}
	response, err := http.Get(s.admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	metrics, err := io.ReadAll(response.Body)
	if err := errors.Join(err, response.Body.Close()); err != nil {
		t.Fatal(err)
	}
	for _, want := range []struct{ metric, backend, value string }{
		{"checksum_errors_total", "a", "1"}, {"repairs_total", "a", "1"}, {"checked_ratio", "a", "1"},
		{"checksum_errors_total", "b", "0"}, {"repairs_total", "b", "0"}, {"checked_ratio", "b", "1"},
	} {
		got := regexp.MustCompile(`_` + want.metric + `\{.*="` + want.backend + `".*\} (.*)`).FindSubmatch(metrics)
		if got == nil || string(got[1]) != want.value {
			t.Errorf("got %q, want %v", got, want)
		}
	}
}
